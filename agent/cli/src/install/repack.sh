# Builds old.deb in the current directory from the installed package. $1: the package that will replace it;
# $2: the program of the running agent, if there is one.
config=/etc/weft/weft.toml
mkdir -p old/DEBIAN "old${config%/*}"
dpkg-query --listfiles weft | while read -r file; do
  # Not /lib, which may be a link.
  [ ! -f "$file" ] || install -D -m "$(stat -L -c %a "$file")" "$file" "old$file"
done
[ -z "$2" ] || cat "$2" >old/usr/bin/weft
if dpkg --verify weft | grep -q " $config\$"; then
  # dpkg would take the operator's configuration for the package's, and replace it in the next upgrade.
  dpkg-deb --fsys-tarfile "$1" | tar -xO ".$config" >"old$config"
fi
dpkg-query --control-list weft | while read -r file; do
  cp -p "$(dpkg-query --control-path weft "$file")" "old/DEBIAN/$file"
done
echo "$config" >old/DEBIAN/conffiles
for field in Package Version Architecture Maintainer Section Priority Depends Description; do
  dpkg-query --show --showformat "$field: \${$field}\n" weft
done | grep -v ': $' >old/DEBIAN/control
chmod -R go+rX old
dpkg-deb --build -Znone old old.deb
