# Installs the package, after writing dpkg's arguments for a return to the present state to the file `undo`.

# Builds old.deb from the installed files.
repack() {
  mkdir -p old/DEBIAN
  dpkg-query --listfiles weft | while read -r file; do
    # Not /lib, which may be a link.
    [ ! -f "$file" ] || install -D -m "$(stat -L -c %a "$file")" "$file" "old$file"
  done
  # dpkg would take the operator's configuration for the package's, and replace it in the next upgrade.
  cp -R root/etc old
  (cd old && find etc -type f -printf '/%p\n' >DEBIAN/conffiles)
  dpkg-query --control-list weft | while read -r file; do
    cp -p "$(dpkg-query --control-path weft "$file")" old/DEBIAN
  done
  for field in Package Version Architecture Maintainer Depends Description; do
    dpkg-query --show --showformat "$field: \${$field}\n" weft
  done >old/DEBIAN/control
  chmod -R go+rX old
  dpkg-deb --build -Znone old old.deb >&2
}

case $(dpkg-query --show --showformat '${db:Status-Status}' weft 2>/dev/null) in
'' | not-installed | config-files)
  if [ -e /etc/weft ] || [ -e /var/lib/weft ]; then echo --remove weft; else echo --purge weft; fi >undo
  ;;
*)
  repack
  echo --install old.deb >undo
  ;;
esac
DEBIAN_FRONTEND=noninteractive dpkg --force-confold --install package >&2
# The package's scripts ignore an agent that does not start.
systemctl start weft
