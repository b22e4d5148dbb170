#!/usr/bin/env bash
# Runs the Java tests again on the newest JDK of this machine, if Maven uses an older one.
#
# usage: bindings/java/newest-jdk.sh MVN...
#
# This leaves out what takes long and doesn't depend on the JVM: the conformance cases, and the stress
# tests except those of interrupts and virtual threads.
set -euo pipefail

version() { # JAVA: its major version
    "$1" -version 2>&1 | sed -n 's/.* version "\([0-9]*\).*/\1/p'
}

newest=java
for java in /usr/lib/jvm/*/bin/java; do
    if [[ -x ${java%java}javac ]] && (($(version "$java") > $(version "$newest"))); then
        newest=$java
    fi
done
if [[ $newest == java ]]; then
    echo "no JDK newer than $(version java): tested on that alone"
    exit 0
fi
echo "once more, on JDK $(version "$newest")"
exec "$@" -Djvm="$newest" -Dsurefire.reportNameSuffix="jdk$(version "$newest")" \
    -Dtest='!ConformanceTest,!StressTest#g1*,!StressTest#g7Random*,!StressTest#memory*' -Dsurefire.failIfNoSpecifiedTests=false
