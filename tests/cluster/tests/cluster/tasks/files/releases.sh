# Writes the sources and the stack file of the image $name, and the settings of a registry.
mkdir app
cp box.tar app
printf '%s\n' 'FROM scratch' 'ADD box.tar /' 'COPY release /' >app/Dockerfile
cat >stack.yml <<END
version: "3.8"
services:
  app:
    image: ${name:?}
    command: /bin/serve
    deploy:
      replicas: 2
      update_config: {parallelism: 0}
      rollback_config: {parallelism: 0}
END
cat >registry.yml <<END
version: 0.1
storage: {filesystem: {rootdirectory: /run/registry}}
http: {addr: "0.0.0.0:5000"}
END
