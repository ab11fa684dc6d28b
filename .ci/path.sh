# shellcheck shell=bash
# Adds the tools of .ci/install to the PATH. Its Go, Python and Node.js come first, because it installs them only if the
# machine's own are too old.
export PATH=$PWD/target/go/bin:$PWD/target/python/bin:$PWD/target/nodejs/bin:$PATH:$PWD/target/tools/bin:$PWD/target/actionlint/bin:$PWD/target/helm/bin:$PWD/target/seaweedfs/bin
export PATH=$PATH:$PWD/target/syft/bin:$PWD/target/check-jsonschema/bin:$PWD/target/prometheus/usr/bin
# The compiler for the tests' own C programs. Rust keeps using the machine's compiler.
if [ -x target/gcc/bin/gcc ]; then export TEST_CC=$PWD/target/gcc/bin/gcc; fi
