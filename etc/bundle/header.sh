#!/bin/sh
{ # The shell reads this block to its end first, so it runs nothing of a truncated header.
# CallFS in one file. This script unpacks the archive after it once, and runs the command from there.
set -eu
name=@NAME@

fail() {
    echo "callfs: $*" >&2
    exit 1
}

unpack() {
    [ "$(uname -sm)" = "Linux @MACHINE@" ] || fail "this file is for Linux on @MACHINE@, not for $(uname -sm)"
    for program in tar gzip; do
        command -v $program >/dev/null || fail "the first start needs $program; install it"
    done
    [ "$(tail -n +@LINE@ "$1" | wc -c)" = @BYTES@ ] || fail "$1 is incomplete or was changed; download it again"
    umask 022
    mkdir -p "$parent" && new=$(mktemp -d "$parent/.unpack-$$-XXXXXX") || fail "cannot write to $parent"
    trap 'rm -rf "$new"' EXIT
    trap 'exit 130' HUP INT TERM
    # A killed start leaves its directory. It is renamed first, so that no other process can publish a part of it.
    for old in "$parent"/.unpack-*; do
        pid=${old##*/.unpack-}
        if [ ! -d "/proc/${pid%%-*}" ] && mv "$old" "$new/old" 2>/dev/null; then rm -rf "$new/old"; fi
    done
    if ! errors=$(tail -n +@LINE@ "$1" | tar -xzf - --no-same-owner -C "$new" 2>&1); then
        tail -n +@LINE@ "$1" | gzip -t 2>/dev/null || fail "$1 is damaged; download it again"
        fail "cannot unpack into $parent, which needs @MEGABYTES@ MB of free space: $(echo "$errors" | head -n 1)"
    fi
    "$new/bin/python3" -IS -c 'import os; assert int(os.confstr("CS_GNU_LIBC_VERSION").split(".")[1]) >= @GLIBC@' \
        2>/dev/null || fail "this file needs glibc 2.@GLIBC@ or later, and a file system that allows programs in $parent"
    chmod 755 "$new"
    sync -f "$new"
    # Of two simultaneous first starts, the second finds the directory in place.
    mv -T "$new" "$parent/$name" 2>/dev/null || [ -d "$parent/$name" ] || fail "cannot create $parent/$name"
}

parent=/opt/callfs
if [ ! -d "$parent/$name" ] && [ "$(id -u)" != 0 ]; then
    [ -n "${XDG_DATA_HOME:-}${HOME:-}" ] || fail "set HOME or XDG_DATA_HOME to a directory for the program's files"
    parent=${XDG_DATA_HOME:-$HOME/.local/share}/callfs
elif [ -e "$parent" ] && [ "$(stat -Lc '%u %A' "$parent" | cut -c 1-2,8,11)" != "0 --" ]; then
    fail "other users can change $parent, so its programs cannot be trusted; run 'chown root $parent; chmod go-w $parent'"
fi
[ -d "$parent/$name" ] || (unpack "$0")
exec "$parent/$name/bin/callfs" "$@"
}
