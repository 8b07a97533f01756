# Starts containerd on a lab host, with all data in memory, after the command in $0 has installed the plugins.
set -e
for program in containerd ctr runc busybox; do
    command -v $program >/dev/null || { echo "$program is not installed (Debian: containerd, runc, busybox-static)"; exit 1; }
done
D=/run/containerd-test
mkdir -p $D/bin
# The existing directory belongs to the machine.
rm -f /etc/cni
mkdir -p /etc/cni/net.d
# An ordinary user's lab has a single group, so terminals cannot belong to group 5 (tty).
cat >$D/runc <<'END'
#!/bin/sh
for word; do
    [ "$before" != --bundle ] || sed -i 's/,"gid=5"//' "$word/config.json"
    before=$word
done
exec runc "$@"
END
chmod +x $D/runc
cat >$D/config.toml <<END
version = 2
root = "$D/root"
state = "$D/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
  address = "$D/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
  disable_apparmor = true
  disable_cgroup = true
  restrict_oom_score_adj = true
  sandbox_image = "localhost/pause:1"
  [plugins."io.containerd.grpc.v1.cri".containerd]
    snapshotter = "native"
  [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
    runtime_type = "io.containerd.runc.v2"
    [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
      BinaryName = "$D/runc"
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$D/bin"
    conf_dir = "/etc/cni/net.d"
    max_conf_num = 2
END
sh -c "$0"
containerd --config $D/config.toml >$D/log 2>&1 &
until ctr --address $D/containerd.sock version >/dev/null 2>&1; do
    kill -0 $! 2>/dev/null || { tail -n 1 $D/log; exit 1; }
    sleep 0.05
done
