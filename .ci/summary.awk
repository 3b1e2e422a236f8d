# Reads the output of `cargo test`. Prints the totals, then each failed test with its assertion and the command that
# repeats it.

function report(name, message, command) {
    failures = failures "\nFAILED " name "\n" message "    repeat: " command "\n"
    is_explained = 1
}

function repeat(name) {
    return "cargo test --workspace " target (target == "--doc" ? "" : " -- --exact " name)
}

function end_test() {
    if (test != "") report(test, message, repeat(test))
    delete unexplained[test]
    test = ""
}

# An executable that crashes or is stopped prints no assertions.
function end_executable(name) {
    end_test()
    for (name in unexplained) report(name, "    " unexplained[name] "\n", repeat(name))
    split("", unexplained)
}

function add(line) {
    if (line != "" && lines++ < 12) message = message "    " substr(line, 1, 600) "\n"
}

/^---- .* stdout ----$/ {
    end_test()
    test = substr($0, 6, length($0) - 17)
    message = ""
    lines = 0
    next
}
# The output of a sandbox is indented, so it matches none of these.
test != "" {
    if (/^failures:$/) end_test()
    else if (index($0, "thread '" test "'") == 1) { message = ""; lines = 0; add(substr($0, index($0, "panicked at"))) }
    else if (/^(stack backtrace:|note: run with `RUST_BACKTRACE)/) lines = 12
    else add($0)
    next
}
/^ +(Running|Doc-tests) / {
    end_executable()
    is_explained = 0
    executable = $NF
    gsub(/.*\/|-[0-9a-f]+\)$/, "", executable)
    target = $1 == "Doc-tests" ? "--doc" : $2 != "unittests" ? "--test " executable : $3 ~ /lib\.rs$/ ? "--lib" : "--bins"
}
/^test .* has been running for over / { unexplained[$2] = "did not finish" }
/^test [^ ]* \.\.\. .*FAILED$/ { unexplained[$2] = "failed, and its executable did not finish" }
/^test [^ ]* \.\.\. / && !/FAILED$/ { delete unexplained[$2] }
/^test result: / { passed += $4; failed += $6; ignored += $8 }
/process didn't exit successfully/ && !is_explained { report(executable, "  " $0 "\n", "cargo test --workspace " target) }
match($0, /SKIPPED [^ ]+: /) { skipped++; reasons[substr($0, RSTART + RLENGTH)]++ }

END {
    end_executable()
    printf "%d passed, %d failed, %d skipped, %d only in later tiers\n", passed - skipped, failed, skipped, ignored
    for (reason in reasons) printf "%5d skipped: %s\n", reasons[reason], reason
    printf "%s", failures
}
