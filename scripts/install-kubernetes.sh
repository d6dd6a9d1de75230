#!/usr/bin/env bash
# Installs helm, etcd and kube-apiserver from conda-forge into bin/kubernetes, for test/helm. Remove that directory to
# update them.
set -euo pipefail
prefix=$(cd "$(dirname "$0")/.." && pwd)/bin/kubernetes
if [ -x "$prefix/bin/helm" ] && [ -x "$prefix/bin/etcd" ] && [ -x "$prefix/bin/kube-apiserver" ]; then exit 0; fi
if ! command -v micromamba >/dev/null; then
	echo "install micromamba, or put helm, etcd and kube-apiserver into $prefix/bin" >&2
	exit 1
fi
micromamba create -q -y -p "$prefix" -c conda-forge kubernetes-helm etcd kubernetes-server
