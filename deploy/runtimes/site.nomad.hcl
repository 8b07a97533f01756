# A Nomad job on weft's network `web`. Its allocations join the service `site`, and have port 8081 of their host.
#
#   weft service create site --network web --publish 8080:80
#   weft network cni web /opt/cni/config/weft-web.conflist    # on each client, before Nomad starts
#   nomad job run site.nomad.hcl
#
# The task needs busybox on the host, and the driver raw_exec, which Nomad disables by default.
job "site" {
  group "site" {
    network {
      mode = "cni/web"
      port "http" {
        static = 8081
        to     = 80
      }
      cni {
        args = {
          "weft.service" = "site"
        }
      }
    }
    task "server" {
      driver = "raw_exec"
      config {
        command = "busybox"
        args    = ["httpd", "-f", "-p", "80", "-h", "${NOMAD_TASK_DIR}"]
      }
      template {
        data        = "served by Nomad\n"
        destination = "local/index.html"
      }
    }
  }
}
