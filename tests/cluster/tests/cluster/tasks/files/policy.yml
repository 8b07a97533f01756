# An order passes from web through api to db.
x-relay: &relay
  image: localhost:1/box
  command:
    - sh
    - -c
    - |
      printf '#!/bin/sh\npage=$$(busybox timeout 5 wget -qO- %s) && printf "\\r\\n%%s\\n" "$$page" || printf "Status: 502\\r\\n\\r\\n"' "$$NEXT" >/www/cgi-bin/order
      busybox chmod +x /www/cgi-bin/order
      exec serve
  deploy:
    replicas: 2
    update_config: { order: start-first, monitor: 1s }
services:
  web:
    <<: *relay
    environment: { NEXT: "http://api/cgi-bin/order", VERSION: "${VERSION:-1}" }
    ports: ["8080:80"]
  api:
    <<: *relay
    environment: { NEXT: "http://db/", VERSION: "${VERSION:-1}" }
  db:
    image: localhost:1/box
    environment: { PAGE: version1 }
    deploy:
      placement: { constraints: [node.role == worker] }
