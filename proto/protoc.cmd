#!/bin/sh
: <<'WINDOWS'
@echo off
rem Cargo has one PROTOC for all systems. So this file is a batch file up to the mark, and a shell script after it.
if not defined CARGO_HOME set "CARGO_HOME=%USERPROFILE%\.cargo"
set "found=protoc.exe"
for /r "%CARGO_HOME%\registry\src" %%p in (protoc.ex?) do set "found=%%p"
"%found%" %*
exit /b %errorlevel%
WINDOWS
# A protoc for crates that insist on one: this machine's, else the one that the crate
# protoc-bin-vendored-* carries (a build dependency, so cargo has unpacked it before anything is compiled).
if command -v protoc >/dev/null 2>&1; then exec protoc "$@"; fi
case "$(uname -s)-$(uname -m)" in
  Linux-x86_64) kind=linux-x86_64 ;;
  Linux-aarch64) kind=linux-aarch_64 ;;
  Darwin-x86_64) kind=macos-x86_64 ;;
  Darwin-arm64) kind=macos-aarch_64 ;;
  *) echo "proto/protoc.cmd: no protoc for $(uname -s) $(uname -m); install protobuf-compiler" >&2; exit 1 ;;
esac
for protoc in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/protoc-bin-vendored-"$kind"-*/bin/protoc; do
  [ -x "$protoc" ] && exec "$protoc" "$@"
done
echo "proto/protoc.cmd: no protoc found; run 'cargo fetch' or install protobuf-compiler" >&2
exit 1
