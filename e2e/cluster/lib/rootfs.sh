# shellcheck shell=bash
# Creates the root file systems of images from this machine's programs.

# make_busybox_root DIR: creates a root file system with busybox and a symlink for each applet.
make_busybox_root() {
  local applet
  is_static /bin/busybox || die "/bin/busybox is missing or dynamically linked, and the images have no libraries" "install busybox-static"
  mkdir -p "$1/bin" "$1/tmp"
  chmod 1777 "$1/tmp"
  install -m 755 /bin/busybox "$1/bin/busybox"
  for applet in $(/bin/busybox --list); do
    [[ $applet == busybox ]] || ln -sf busybox "$1/bin/$applet"
  done
}

# make_program_root DIR PROGRAM...: creates a root file system with busybox, a user, and the programs and their
# shared libraries at their original paths.
make_program_root() {
  make_busybox_root "$1"
  ldd "${@:2}" | awk '$2 == "=>" {print $3} $2 ~ /^\(/ && $1 ~ /^\// {print $1}' | sort -u |
    xargs cp -L --parents -t "$@"
  mkdir -p "$1/etc"
  # The loader needs its cache to find libraries outside the standard directories.
  cp /etc/ld.so.cache "$1/etc"
  echo 'app:x:65532:65532::/tmp:/bin/sh' >"$1/etc/passwd"
  echo 'hosts: files dns' >"$1/etc/nsswitch.conf"
}

# Installs this distribution's PostgreSQL unless a version is present, and prints its directory.
install_postgres() {
  local programs=(/usr/lib/postgresql/*/bin/initdb)
  if [[ ! -e ${programs[0]:-} ]]; then
    "$REPO/hack/install-packages" postgresql >&2 || return
    programs=(/usr/lib/postgresql/*/bin/initdb)
  fi
  echo "${programs[-1]%/bin/initdb}"
}

# add_postgres_files DIR POSTGRES: adds the data files of that version, and a path without its number for the PATH.
add_postgres_files() {
  cp -rL --parents -t "$1" "/usr/share/postgresql/${2##*/}"
  ln -s "${2##*/}" "$1/usr/lib/postgresql/current"
}
