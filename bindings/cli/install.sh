#!/usr/bin/env bash
# Installs the command, its manual and its completions below a prefix. You can move the prefix as a
# whole afterwards.
#
# usage: bindings/cli/install.sh BUILT PREFIX [COMMAND]    (such as target/debug target/install)
#
# COMMAND prints the manual in place of a build that can't run on this machine.
set -euo pipefail

built=$1
prefix=${2:?name the folder to install into}
# shellcheck source=bindings/packaging/platform.sh
source "$(dirname "$0")/../packaging/platform.sh" "$built"
program=fencelock$program_suffix
command=${3:-$built/$program}

mkdir -p "$prefix"/{bin,share/man/man1,share/bash-completion/completions} \
    "$prefix"/share/{zsh/site-functions,fish/vendor_completions.d}
# Don't overwrite a program that is running.
rm -f "$prefix/bin/$program"
cp "$built/$program" "$prefix/bin/"
"$command" man >"$prefix/share/man/man1/fencelock.1"
for page in run ls inspect break wait top doctor fence; do
    "$command" man "$page" >"$prefix/share/man/man1/fencelock-$page.1"
done
"$command" completions bash >"$prefix/share/bash-completion/completions/fencelock"
"$command" completions zsh >"$prefix/share/zsh/site-functions/_fencelock"
"$command" completions fish >"$prefix/share/fish/vendor_completions.d/fencelock.fish"
echo "$("$command" --version) is in $prefix"
