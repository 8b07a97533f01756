services:
  app:
    image: shop/app
    deploy:
      replicas: 4
      update_config: {parallelism: 0, monitor: 1s}
      rollback_config: {parallelism: 0, monitor: 1s}
