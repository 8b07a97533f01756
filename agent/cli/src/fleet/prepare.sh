# Receives the package in a temporary directory, and lets its program serve the connection as root. Leaves nothing
# behind. The caller sets mark, package_bytes and is_deb, and waits for `send` before it sends the package.
: "${mark:?}" "${package_bytes:?}" "${is_deb:?}"
say() { printf '\n%s %s\n' "$mark" "$1"; }
fail() {
  say "failed $1"
  exit 1
}
# The shell must exit after an error: it would take the rest of the file for commands.
receive() {
  say "send $1"
  head -c "$2" >"$dir/$1" || fail copy
  [ "$(wc -c <"$dir/$1")" -eq "$2" ] || fail copy
}
clean() {
  [ -n "$dir" ] || return 0
  rm -f "$dir/package" "$dir/weft"
  rmdir "$dir"
  dir=
}
has_room() {
  kib=$((package_bytes / 1024 + 1024))
  # For the program, and for a copy of the installed package.
  if "$is_deb"; then kib=$((kib + 131072)); fi
  # shellcheck disable=SC2046 # The columns become arguments.
  set -- $(df -Pk "$dir" | tail -n 1)
  ! [ "${4:-}" -lt "$kib" ] 2>/dev/null
}

umask 077
dir=
trap clean EXIT
trap 'exit 1' HUP INT PIPE TERM
sudo=
if [ "$(id -u)" != 0 ]; then
  command -v sudo >/dev/null || fail no-sudo
  sudo='sudo -n'
  LC_ALL=C $sudo true || fail sudo
fi
for place in /var/tmp /tmp "$HOME"; do
  mkdir "$place/weft.$mark" 2>/dev/null || continue
  dir=$place/weft.$mark
  # The file system may be mounted with noexec.
  has_room && echo '#!/bin/sh' >"$dir/weft" && chmod 700 "$dir/weft" && "$dir/weft" 2>/dev/null && break
  clean
done
[ -n "$dir" ] || fail directory

receive package "$package_bytes"
if "$is_deb"; then
  # Busybox has a dpkg-deb that cannot unpack the package, but no dpkg-query.
  command -v dpkg-query >/dev/null || fail no-dpkg
  dpkg-deb --fsys-tarfile "$dir/package" | tar -xO ./usr/bin/weft >"$dir/weft" || fail unpack
else
  mv "$dir/package" "$dir/weft" && chmod 700 "$dir/weft"
fi
if ! version=$("$dir/weft" --version </dev/null); then
  echo "(the host is $(uname -m))" >&2
  fail program
fi
[ "${version%% *}" = weft ] || fail foreign
"$dir/weft" internal serve --help >/dev/null 2>&1 || fail outdated
umask 022
$sudo "$dir/weft" internal serve "$mark" "$dir" "${SSH_CONNECTION:-}"
