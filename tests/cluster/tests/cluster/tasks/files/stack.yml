version: "3.8"
services:
  web:
    image: localhost:1/box
    environment: {PAGE: shop}
    ports: ["8081:80"]
    networks:
      default:
      back: {aliases: [My_shop.internal]}
    configs: [{source: page, target: /www/page}]
    secrets: [key]
    deploy: {replicas: 2, update_config: {parallelism: 0, monitor: 1s}}
  client:
    image: localhost:1/box
    networks: [back]
    deploy: {placement: {constraints: [node.role == worker]}}
networks: {back: {internal: true, driver_opts: {weft.fast-path: "false"}}}
configs: {page: {file: ./page}}
secrets: {key: {file: ./key}}
