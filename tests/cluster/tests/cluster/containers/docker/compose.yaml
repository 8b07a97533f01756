# Each service forwards a request to the next one. The test starts `api` on another host than the other two.
services:
  web:
    image: box
    environment: {NEXT: api}
    networks: [app]
    ports: ["8080:80"]
  api:
    image: box
    environment: {NEXT: db}
    networks: [app]
    ports: ["8081:80"]
  db:
    image: box
    hostname: row42
    networks: [app]
networks:
  app:
    external: true
