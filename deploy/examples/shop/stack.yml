# WordPress with MariaDB, behind three proxies on port 8000 of every host. In this directory:
#
#   (umask 077; head -c 18 /dev/urandom | base64 >db_password)
#   docker stack deploy --compose-file stack.yml shop
version: "3.8"

services:
  proxy:
    image: nginx
    networks: [front]
    ports: ["8000:80"]
    configs:
      # After you edit the file, the next deployment replaces the proxies one by one.
      - source: proxy
        target: /etc/nginx/conf.d/default.conf
    deploy:
      # Each service has only the connections that it needs; see docs/policy.md.
      labels:
        weft.allow-from: outside,port=80
        weft.allow-to: service=app,port=80
      replicas: 3
      update_config:
        order: start-first
        failure_action: rollback

  app:
    image: wordpress
    networks: [front, back]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: shop
      WORDPRESS_DB_USER: shop
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
    secrets:
      # Only www-data can read it.
      - source: db_password
        uid: "33"
        gid: "33"
        mode: 0400
    volumes: ["files:/var/www/html"]
    deploy:
      labels:
        weft.allow-from: service=proxy,port=80
        weft.deny-to: metadata

  db:
    image: mariadb:11
    networks: [back]
    environment:
      MARIADB_DATABASE: shop
      MARIADB_USER: shop
      MARIADB_PASSWORD_FILE: /run/secrets/db_password
      MARIADB_RANDOM_ROOT_PASSWORD: "yes"
    secrets: [db_password]
    configs:
      - source: db_ready
        target: /usr/local/bin/db-ready
        mode: 0555
    healthcheck:
      test: [CMD, db-ready]
      interval: 3s
      retries: 10
      start_period: 2m
    volumes: ["data:/var/lib/mysql"]
    stop_grace_period: 1m
    deploy:
      labels:
        weft.allow-from: service=app
        weft.allow-to: none
      resources:
        reservations:
          memory: 256M

networks:
  front:
    driver_opts:
      encrypted: ""
  back:
    internal: true
    driver_opts:
      encrypted: ""

volumes:
  files:
  data:

configs:
  proxy:
    file: proxy.conf
  db_ready:
    file: db-ready

secrets:
  db_password:
    file: db_password
