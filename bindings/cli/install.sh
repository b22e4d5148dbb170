#!/usr/bin/env bash
# Installs the command, its manual and its completions below a prefix. You can move the prefix as a
# whole afterwards.
#
# usage: bindings/cli/install.sh BUILT PREFIX    (such as target/debug target/install)
set -euo pipefail

built=$1
prefix=$2
command=$prefix/bin/fencelock

mkdir -p "$prefix"/{bin,share/man/man1,share/bash-completion/completions} \
    "$prefix"/share/{zsh/site-functions,fish/vendor_completions.d}
# Don't overwrite a program that is running.
rm -f "$command"
cp "$built/fencelock" "$command"
"$command" man >"$prefix/share/man/man1/fencelock.1"
for page in run ls inspect break wait fence; do
    "$command" man "$page" >"$prefix/share/man/man1/fencelock-$page.1"
done
"$command" completions bash >"$prefix/share/bash-completion/completions/fencelock"
"$command" completions zsh >"$prefix/share/zsh/site-functions/_fencelock"
"$command" completions fish >"$prefix/share/fish/vendor_completions.d/fencelock.fish"
echo "$("$command" --version) is in $prefix"
