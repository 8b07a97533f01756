#!/usr/bin/env bash
# shellcheck disable=SC2016 # The hosts' shells expand the quoted scripts.
# Starts the programs of Kubernetes on the hosts h1 and h2 of a lab. h1 has the control plane. Sourced by ./run.

api=198.18.0.1 cluster_dns=10.96.0.10 image=localhost/pod:1

k() { on h1 timeout 150 kubectl --kubeconfig /run/kube/config --cache-dir /run/kube/cache "$@"; }
put() { on "$1" sh -c 'mkdir -p "${1%/*}"; cat >"$1"' sh "$2"; }
start() { on "$1" sh -c 'cd /run/kube; "$@" >>"$1.log" 2>&1 </dev/null & echo $! >"$1.pid"' sh "${@:2}"; }
stop() {
  local pid
  pid=$(on "$1" cat "/run/kube/$2.pid")
  on "$1" kill "$pid"
  eventually on "$1" test ! -e "/proc/$pid"
}

# Does what kubeadm's manual asks for, and keeps the programs from changing the machine.
prepare_host() {
  on "$1" sh -e <<'END'
ip route replace default via 198.18.0.254
sysctl -qw net.ipv4.ip_forward=1
rm -f /etc/cni /var/lib/cni /var/lib/kubelet /var/lib/containerd
mount -t tmpfs tmpfs /var/log
mount -t tmpfs tmpfs /opt
mkdir -p /run/kube /opt/cni/bin
ln -s /usr/lib/cni/loopback /opt/cni/bin/
cd /run/kube
# The kubelet insists on these values, which belong to the whole machine.
for key in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  echo "${key#*=}" >"${key##*/}"
  mount --bind "${key##*/}" "/proc/sys/${key%=*}"
done
END
  put "$1" /run/kube/config <<END
apiVersion: v1
kind: Config
current-context: lab
contexts: [{name: lab, context: {cluster: lab, user: lab}}]
clusters: [{name: lab, cluster: {server: "https://$api:6443", insecure-skip-tls-verify: true}}]
users: [{name: lab, user: {token: lab}}]
END
}

start_control_plane() {
  echo lab,lab,lab,system:masters | put h1 /run/kube/tokens
  on h1 openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=lab \
    -keyout /run/kube/key -out /run/kube/cert -addext "subjectAltName=IP:$api,IP:10.96.0.1" 2>/dev/null
  start h1 etcd --data-dir etcd
  start h1 kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $api \
    --service-cluster-ip-range 10.96.0.0/12 --tls-cert-file cert --tls-private-key-file key --token-auth-file tokens \
    --service-account-key-file cert --service-account-signing-key-file key --service-account-issuer lab \
    --kubelet-preferred-address-types InternalIP
  eventually k get --raw /readyz
  start h1 kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0 --root-ca-file cert \
    --service-account-private-key-file key --flex-volume-plugin-dir /run/kube/volumes
  start h1 kube-scheduler --kubeconfig config --leader-elect=false --secure-port 0
}

# start_containerd HOST CGROUP
start_containerd() {
  # Both hosts share the machine's control groups.
  put "$1" /run/kube/runc <<END
#!/bin/sh
for word; do
  if [ "\$before" = --bundle ]; then
    jq --arg path "/$2/\${word##*/}" '.linux.cgroupsPath = \$path | .linux.resources |= {devices}' \
      "\$word/config.json" >"\$word/new" && mv "\$word/new" "\$word/config.json"
  fi
  before=\$word
done
exec runc "\$@"
END
  put "$1" /run/kube/containerd.toml <<END
version = 2
root = "/run/kube/root"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "$image"
disable_apparmor = true
restrict_oom_score_adj = true
containerd.snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = { BinaryName = "/run/kube/runc", SystemdCgroup = false }
END
  on "$1" chmod +x /run/kube/runc
  start "$1" containerd --config containerd.toml
  eventually on "$1" ctr version
  import_image "$1"
}

# One image serves as sandbox and container. Pods mount the machine's /usr for further programs.
import_image() {
  put "$1" /run/kube/image/files/bin/serve <<'END'
#!/bin/sh
# Port 80 of TCP and UDP answers with the pod's name and the client's address. Port 8080 is HTTP.
trap exit TERM
echo "$HOSTNAME" >/www/index.html
head -c 300000 /dev/zero >/www/large
socat TCP4-LISTEN:80,fork,reuseaddr 'SYSTEM:echo $HOSTNAME $SOCAT_PEERADDR' &
socat UDP4-RECVFROM:80,fork 'SYSTEM:read line; echo $HOSTNAME $SOCAT_PEERADDR' &
httpd -p 8080 -h /www
wait
END
  on "$1" sh -es $image <<'END'
cd /run/kube/image/files
chmod +x bin/serve
mkdir www tmp
ln -s usr/lib usr/lib64 .
cp "$(command -v busybox)" bin/
for name in sh sleep httpd; do ln -s busybox "bin/$name"; done
cd ..
tar -C files -cf layer.tar .
jq -n --arg layer "sha256:$(sha256sum <layer.tar | cut -c1-64)" --arg cpu "$(dpkg --print-architecture)" \
  '{architecture: $cpu, os: "linux", rootfs: {type: "layers", diff_ids: [$layer]},
    config: {Env: ["PATH=/bin:/usr/bin:/usr/sbin"], Cmd: ["/bin/sleep", "100000"]}}' >config.json
jq -n --arg name "$1" '[{Config: "config.json", RepoTags: [$name], Layers: ["layer.tar"]}]' >manifest.json
tar -c manifest.json config.json layer.tar | ctr -n k8s.io images import --snapshotter native - >/dev/null
END
}

start_kubelet() {
  put "$1" /run/kube/kubelet.yaml <<END
kind: KubeletConfiguration
apiVersion: kubelet.config.k8s.io/v1beta1
clusterDNS: [$cluster_dns]
clusterDomain: cluster.local
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
failCgroupV1: false
protectKernelDefaults: true
localStorageCapacityIsolation: false
evictionHard: {memory.available: 1Mi}
oomScoreAdj: 0
volumePluginDir: /run/kube/volumes
END
  start "$1" kubelet --config /run/kube/kubelet.yaml --kubeconfig config --node-ip "198.18.0.${1#h}"
}

# start_proxy HOST OPTION..
start_proxy() {
  # The size of the table of connections belongs to the machine.
  start "$1" kube-proxy --kubeconfig config --conntrack-max-per-core 0 --oom-score-adj 0 "${@:2}"
}

# The next three print an object for `apply`. pod NAME NODE [JQ]
pod() {
  jq -n --arg name "$1" --arg node "$2" --arg image $image '{
    apiVersion: "v1", kind: "Pod", metadata: {name: $name, labels: {app: $name}},
    spec: {
      nodeName: $node, terminationGracePeriodSeconds: 2, volumes: [{name: "usr", hostPath: {path: "/usr"}}],
      containers: [{
        name: "main", image: $image, imagePullPolicy: "Never", command: ["/bin/serve"],
        volumeMounts: [{name: "usr", mountPath: "/usr", readOnly: true}],
        readinessProbe: {httpGet: {port: 8080}, periodSeconds: 2, timeoutSeconds: 10}
      }]
    }
  } | '"${3:-.}"
}

# service NAME POD CLUSTER_IP PORT [JQ]
service() {
  jq -n --arg name "$1" --arg pod "$2" --arg ip "$3" --argjson port "$4" '{
    apiVersion: "v1", kind: "Service", metadata: {name: $name},
    spec: {clusterIP: $ip, selector: {app: $pod}, ports: [{name: "tcp", port: $port}, {name: "udp", port: $port, protocol: "UDP"}]}
  } | '"${5:-.}"
}

# CoreDNS on a node. It is ready once it has reached the API server through that one's ClusterIP.
coredns_on() {
  printf '%s\n' '. {' ready 'kubernetes cluster.local' '}' | put "$1" /run/kube/dns/Corefile
  pod dns "$1" '.spec.dnsPolicy = "Default"
    | .spec.volumes += [{name: "dns", hostPath: {path: "/run/kube/dns"}}, {name: "program", hostPath: {path: "'"$(command -v coredns)"'"}}]
    | .spec.containers[0] |= (
      .volumeMounts += [{name: "dns", mountPath: "/dns"}, {name: "program", mountPath: "/coredns", readOnly: true}]
      | .readinessProbe.httpGet = {port: 8181, path: "/ready"} | .command = ["/coredns", "-conf", "/dns/Corefile"])'
  service dns dns $cluster_dns 53
}

apply() { k create --validate=false -f - >/dev/null; }
ready() { k wait --timeout 120s --for condition=Ready "${@/#/pod/}" >/dev/null; }
address() { k get pod "$1" -o 'jsonpath={.status.podIP}'; }
