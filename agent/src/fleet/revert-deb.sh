# Returns to the state before install-deb.sh. Without the file `undo`, that script has changed nothing.
if [ -s undo ]; then
  DEBIAN_FRONTEND=noninteractive dpkg --force-confold $(cat undo) >&2
fi
