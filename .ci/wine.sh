#!/usr/bin/env bash
# .ci/wine.sh ARG... is go test for Windows, under Wine. It needs Debian's wine, wine64 and binutils-mingw-w64-x86-64.
set -euo pipefail
scratch=$(mktemp -d)
export PATH=/usr/lib/wine:$PATH WINEPREFIX=$scratch/prefix WINEDEBUG=-all
export WINEDLLOVERRIDES='mscoree,mshtml,winemenubuilder.exe=' # no downloads, and no entries in the user's menus

# The server is that of this prefix. It stays for the whole run, or its processes would hold a test's output open.
trap 'wineserver -k || true; wineserver -w; rm -rf "$scratch"' EXIT
mkdir "$WINEPREFIX"
{
  wineserver --persistent
  wine64 wineboot --init
} >"$scratch/log" 2>&1 || { cat "$scratch/log" >&2; exit 1; }

# Go's runtime needs ProcessPrng, which Wine 8 lacks. A library without code forwards it to RtlGenRandom.
library=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
if [ ! -e "$library" ]; then
  printf '%s\n' 'LIBRARY bcryptprimitives.dll' EXPORTS ProcessPrng=advapi32.SystemFunction036 >"$scratch/exports.def"
  x86_64-w64-mingw32-as -o "$scratch/nothing.o" /dev/null
  x86_64-w64-mingw32-ld --shared --entry 0 -o "$library" "$scratch/nothing.o" "$scratch/exports.def"
fi

# os.RemoveAll fails under Wine 8, unless Go deletes files as it does on older versions of Windows.
cat >"$scratch/wine.go" <<'END'
package testdeps

import "internal/syscall/windows"

func init() { windows.TestDeleteatFallback = true }
END
printf '{"Replace": {"%s": "%s"}}' "$(go env GOROOT)/src/testing/internal/testdeps/wine.go" "$scratch/wine.go" >"$scratch/overlay.json"

GOOS=windows GOARCH=amd64 go test -overlay "$scratch/overlay.json" -exec wine64 "$@"
