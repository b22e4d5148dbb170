#!/bin/sh
# For RUSTC_WORKSPACE_WRAPPER: compiles the crates of this repository with AddressSanitizer, with
# the stable compiler. Their dependencies keep their normal build, but their heap is checked too.
case " $* " in
*" --crate-name build_script_build "* | *" --crate-name fencelock "* | *" --print "*) exec "$@" ;;
*) RUSTC_BOOTSTRAP=1 exec "$@" -Zsanitizer=address ;;
esac
