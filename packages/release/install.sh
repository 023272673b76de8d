#!/bin/sh
# Installs the `rowlock` command into $ROWLOCK_INSTALL_DIR, or else ~/.local/bin. Nothing else changes.
# ROWLOCK_DOWNLOAD_URL names another location of the archives.
set -eu

# packages/release/pack fills in these two.
release=''
checksums=''

die() {
    echo "error: $*" >&2
    exit 1
}

# Nothing runs until the last line, in case the download of this script is cut short.
main() {
    case $(uname -sm) in
    'Linux x86_64') target=x86_64-unknown-linux-gnu ;;
    'Linux aarch64') target=aarch64-unknown-linux-gnu ;;
    'Darwin x86_64') target=x86_64-apple-darwin ;;
    'Darwin arm64') target=aarch64-apple-darwin ;;
    *) die "there is no rowlock executable for $(uname -sm)" ;;
    esac
    archive=rowlock-$target.tar.gz expected=''
    for entry in $checksums; do
        [ "${entry%=*}" != "$archive" ] || expected=${entry#*=}
    done
    [ -n "$expected" ] || die "this installer has no checksum for $archive; use the one of a release"
    url=${ROWLOCK_DOWNLOAD_URL:-$release}
    [ -n "$url" ] || die 'set ROWLOCK_DOWNLOAD_URL to the location of the archives'

    directory=${ROWLOCK_INSTALL_DIR:-$HOME/.local/bin}
    mkdir -p "$directory"
    # On the same file system, the old executable is replaced in one step.
    work=$(mktemp -d "$directory/.rowlock-XXXXXX")
    trap 'rm -rf "$work"' EXIT
    trap 'exit 1' HUP INT TERM
    curl --fail --silent --show-error --location --output "$work/$archive" "$url/$archive"
    actual=$({ sha256sum 2>/dev/null || shasum -a 256; } <"$work/$archive")
    [ "${actual%% *}" = "$expected" ] || die "the checksum of $archive is wrong; nothing was installed"

    tar -xzf "$work/$archive" -C "$work"
    version=$("$work/rowlock-$target/rowlock" --version) ||
        die 'the executable does not run here; on Linux, it needs glibc 2.28 or later'
    mv -f "$work/rowlock-$target/rowlock" "$directory/rowlock"
    echo "installed $version in $directory"
    case :$PATH: in
    *:"$directory":*) ;;
    *) echo "add $directory to your PATH" ;;
    esac
}

main
