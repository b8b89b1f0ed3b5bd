# Official release archives of the test bed's binaries. An archive is used only if it can be downloaded and matches its checksum. Otherwise
# the binaries are built from source (programs/). Set DOMICILE_MIRROR to download from a mirror.
#
# Kubernetes publishes its checksums in CHANGELOG/CHANGELOG-1.37.md. The other projects publish them next to the archives.
- name: kubernetes
  version: v1.37.2
  url: "https://dl.k8s.io/v1.37.2/kubernetes-server-linux-{arch}.tar.gz"
  folder: kubernetes/server/bin/
  sums:
    amd64: 0956faf23fbe144f7b7d787bd3c9fa601a2916c30152d7788f4d5155168d1db353e252ee865f196c55c24b5c1e8ef9aa351ce5aa34afe2506ed5f88864f6ce0c
    arm64: cd1b134bbc30a3ba07579556ee03b630412adbc443b262d5fe42527c6c316393b1cc4a58ba2fb83b030c571494dcae6a8d49818245c192efc97ffcedd90b0b41
- name: etcd
  version: v3.7.4
  url: "https://github.com/etcd-io/etcd/releases/download/v3.7.4/etcd-v3.7.4-linux-{arch}.tar.gz"
  folder: "etcd-v3.7.4-linux-{arch}/"
  sums:
    amd64: a0d47d07d081c12611fe69dc81a16ae8dd758401c0fe3a83d508823a1dac558e
    arm64: 3f5d12a3b4119141bd5bc80a0a895100d049d6c85a2c76b1bb767204a899024a
- name: coredns
  version: v1.15.0
  url: "https://github.com/coredns/coredns/releases/download/v1.15.0/coredns_1.15.0_linux_{arch}.tgz"
  folder: ""
  sums:
    amd64: 2495c5b8f3fab6d0a336c397f1227b75406d86e6ec7125744a29df9e936ab8cd
    arm64: 73a5bf107c9791d57741ccd59ad138ab00bcd5bb3f62e2e28c999f5c047334a4
- name: helm
  version: v4.3.1
  url: "https://get.helm.sh/helm-v4.3.1-linux-{arch}.tar.gz"
  folder: "linux-{arch}/"
  sums:
    amd64: 0403a88ae20913d11b10a2467b50087721fea7581736da6b9d3992f5357fe54b
    arm64: 8cf8f66ecbc252ac8f7f06cca68aba88508ddfde3a6a34feb1678ad1694b4f88
