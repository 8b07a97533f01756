version: "3.8"
services:
  web:
    image: ${IMAGE}
    command: [sh, -c, "test $$(cat /version) = ${VERSION} && exec serve"]
    environment: {PAGE: "version${VERSION}-{{.Task.ID}}"}
    configs: [{source: version, target: /version}]
    ports: ["8080:80"]
    deploy:
      replicas: ${REPLICAS}
      update_config: {monitor: 1s}
      restart_policy: {condition: on-failure, max_attempts: 1}
  client:
    image: ${IMAGE}
    deploy: {mode: global}
configs:
  version: {file: version}
