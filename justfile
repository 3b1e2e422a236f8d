# `verify` changes no source file, and is what CI runs; `fix` does.

# Everything that must hold before a change lands
verify:
    .ci/run

# The full tier, or a part or an area of it
full *ARGS:
    tests/full {{ARGS}}

# Licences, bans, sources and advisories of the dependencies; it needs a network
deny:
    cargo deny check

# Format, apply what clippy can mend, and rewrite golden files
fix:
    cargo fmt
    cargo clippy --workspace --all-targets --features muster-tests/bench --fix --allow-dirty --allow-staged
    UPDATE_EXPECT=1 cargo test --workspace

# One of the benchmarks; `just bench --help` lists them
bench *ARGS:
    cargo build --profile dist -p muster-tests --features bench
    target/dist/bench {{ARGS}}

# Many seeds of the simulation, each a run of several managers under faults
simulate SEEDS="1..2000":
    MUSTER_SEEDS={{SEEDS}} cargo test -p muster-simulation every_seed_holds

# Faults under writes, and a check of the history: kill-manager, pause-manager, partition, kill-daemon
chaos *ARGS:
    cargo run -p muster-chaos -- {{ARGS}}

# The Debian package and the archive, in target/dist
package *ARGS:
    deploy/package.sh {{ARGS}}

# The package on two hosts in virtual machines: limits, firewall, reboots, a power cut, upgrades
hosts *ARGS:
    tests/hosts/run.sh {{ARGS}}
