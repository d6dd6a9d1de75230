#!/usr/bin/env bash
# Signs the release files in DIRECTORY with a GnuPG key. It signs each rpm in place, and adds the signed checksums, the
# public key, and the directory "repository" with the packages for apt and dnf.
# usage: scripts/sign-release.sh KEY DIRECTORY
set -euo pipefail
key=${1:?usage: scripts/sign-release.sh KEY DIRECTORY}
cd "${2:?usage: scripts/sign-release.sh KEY DIRECTORY}"
umask 022 # A web server must be able to read the files.
sign() { gpg --quiet --yes --local-user "$key" --digest-algo SHA256 --armor "$@"; }

rpmsign --addsign --define "_gpg_name $key" --define "__gpg $(command -v gpg)" --define '_gpg_digest_algo sha256' -- *.rpm >/dev/null
gpg --armor --export "$key" >pgproxy.asc
sha256sum -- pgproxy* >SHA256SUMS
sign --detach-sign SHA256SUMS

mkdir repository repository/{apt,rpm}
cp pgproxy.asc repository/
install -m 644 -- *.deb repository/apt/
install -m 644 -- *.rpm repository/rpm/

createrepo_c --quiet repository/rpm
sign --detach-sign repository/rpm/repodata/repomd.xml

# One flat repository serves all architectures and distributions, because the binaries are static.
cd repository/apt
apt-ftparchive packages . >Packages
index=$(apt-ftparchive -o APT::FTPArchive::Release::Origin=pgproxy -o APT::FTPArchive::Release::Label=pgproxy release .)
sign --clearsign <<<"$index" >InRelease
