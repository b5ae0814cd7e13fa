#!/bin/sh
# Runs a command, as the images of etcd and Bitnami do. Flags alone, or nothing, start a member.
case "${1:--}" in
  -*) exec kvnode "$@" ;;
esac
# Data of 0.4.0 or earlier lack the files by which a start script tells them from an empty volume.
for data in "${ETCD_DATA_DIR:-.}" ./*.etcd ./*.kvnode /var/lib/etcd /etcd-data /bitnami/etcd/data; do
  if { [ -O "$data/identity.json" ] || [ -O "$data/member/snap/kvnode/identity.json" ]; } && [ -f "$data/lock" ] &&
    { [ ! -e "$data/member/wal" ] || [ -e "$data/member/snap/db.pending" ]; }; then
    python3 -I -c 'import os, sys
from kvnode.etcd_scripts.offline import prepare_upgraded
os.umask(0o077)
prepare_upgraded(sys.argv[1])' "$data"
  fi
done
exec "$@"
