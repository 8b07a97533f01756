"""Does to containerd what a kubelet does: runs and removes pods over the CRI (kubernetes/cri-api, runtime.v1).

cri.py SOCKET image FILE            writes an image archive for pods, to import with ctr
cri.py SOCKET run NAME [PORT:PORT]  prints the id of a new pod
cri.py SOCKET ip|stop|rm ID
cri.py SOCKET ready                 prints NetworkReady if pods can be attached
"""

import hashlib
import io
import json
import shutil
import subprocess
import sys
import tarfile
import tempfile

import grpc

with tempfile.TemporaryDirectory() as generated:
    subprocess.run(["protoc", f"--python_out={generated}", "cri.proto"], cwd=sys.path[0], check=True)
    sys.path.append(generated)
    import cri_pb2 as cri


def call(method, request, response=cri.Empty):
    with grpc.insecure_channel("unix://" + sys.argv[1]) as channel:
        send = channel.unary_unary("/runtime.v1.RuntimeService/" + method)
        return response.FromString(send(request.SerializeToString(), timeout=60))


def pod(name, *ports):
    config = {
        "metadata": {"name": name, "uid": "uid-" + name, "namespace": "shop"},
        "hostname": name,
        "logs": "/run",
        "ports": [dict(zip(("published", "target"), map(int, port.split(":")))) for port in ports],
        "annotations": {"weft.service": "site"},
        "linux": {"security": {}},
    }
    return cri.NewPod(config=config)


def of_root(entry):
    """An ordinary user's lab has no other users."""
    entry.uid = entry.gid = 0
    return entry


def image(path):
    """Writes an image with a program that waits."""
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        tar.add(shutil.which("busybox"), "busybox", filter=of_root)
    digest = "sha256:" + hashlib.sha256(layer.getvalue()).hexdigest()
    config = {
        "architecture": "amd64",
        "os": "linux",
        "config": {"Entrypoint": ["/busybox", "sleep", "1000"]},
        "rootfs": {"type": "layers", "diff_ids": [digest]},
    }
    manifest = [{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]
    files = {
        "config.json": json.dumps(config).encode(),
        "layer.tar": layer.getvalue(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    with tarfile.open(path, "w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))


verb, *words = sys.argv[2:]
if verb == "image":
    image(*words)
elif verb == "run":
    print(call("RunPodSandbox", pod(*words), cri.Pod).id)
elif verb == "ip":
    print(call("PodSandboxStatus", cri.Pod(id=words[0]), cri.PodStatus).status.network.ip)
elif verb == "ready":
    conditions = call("Status", cri.Empty(), cri.RuntimeStatus).status.conditions
    print(*(one.name for one in conditions if one.met and one.name == "NetworkReady"))
else:
    call({"stop": "StopPodSandbox", "rm": "RemovePodSandbox"}[verb], cri.Pod(id=words[0]))
