//! Single verdicts, and simulated rollouts in which the leader judges each second.

use super::{AnalysisState::*, *};

const ROLLOUTS: u32 = 1_000;
/// Seconds from a request until the nodes act on a verdict that includes it.
const DELAY: u64 = 3;

fn record(counts: &mut VersionCounts, status: usize, wait: Duration) {
    counts.finished.statuses[status / 100 - 1] += 1;
    counts.finished.errors += u64::from(status >= 500);
    counts.finished.waits.sum += wait;
    counts.latencies[VersionCounts::latency_class(wait)] += 1;
}

/// Takes the number, status and milliseconds of each kind of request.
fn counts(kinds: &[(u64, usize, u64)]) -> VersionCounts {
    let mut counts = VersionCounts::default();
    for &(number, status, millis) in kinds {
        (0..number).for_each(|_| record(&mut counts, status, Duration::from_millis(millis)));
    }
    counts
}

#[test]
fn proof_fails_canaries_and_doubt_holds_them() {
    let good = || counts(&[(231, 200, 30)]);
    let flaky = |served, failed| counts(&[(served, 200, 30), (failed, 500, 30)]);
    // The verdicts at the start, after the duration, and after its extension.
    for (stable, canary, expected) in [
        (good(), good(), "-pp"),
        (good(), flaky(0, 4), "fff"),
        (flaky(219, 6), flaky(215, 6), "-pp"),
        (good(), flaky(200, 4), "--i"),
        (good(), flaky(200, 20), "fff"),
        (flaky(900_000, 0), flaky(10_000, 90), "-pp"),
        (flaky(0, 200), flaky(0, 200), "--i"),
        (flaky(0, 0), flaky(90, 10), "fff"),
        (flaky(0, 0), flaky(20, 10), "--i"),
        (flaky(5, 0), flaky(800, 200), "fff"),
        (flaky(5, 0), flaky(80, 20), "--i"),
        (good(), flaky(19, 0), "--i"),
        (good(), counts(&[(231, 404, 30)]), "--i"),
        (good(), VersionCounts { open: 58, ..good() }, "--i"),
        (
            good(),
            VersionCounts {
                open: 58,
                unanswered: 40,
                ..good()
            },
            "fff",
        ),
        (good(), counts(&[(30, 200, 61)]), "-ff"),
        (good(), counts(&[(30, 200, 30), (1, 200, 9_000)]), "--i"),
    ] {
        let verdicts = [0, 5, 10].map(|minutes| {
            match judge(
                &CanaryAnalysis::default(),
                &stable,
                &canary,
                Duration::from_mins(minutes),
            ) {
                None | Some(Running { .. }) => '-',
                Some(Passed(_)) => 'p',
                Some(Failed(_)) => 'f',
                Some(Inconclusive(_)) => 'i',
            }
        });
        assert_eq!(
            verdicts.into_iter().collect::<String>(),
            expected,
            "{canary:?}"
        );
    }
}

#[derive(Debug, Default)]
struct SimulationResult {
    promoted: u32,
    rolled_back: u32,
    canary_requests_max: u64,
}

/// `errors` has the rates of the old version and of the canaries. Latencies have a heavy tail.
fn simulate(per_second: u32, weight: f64, errors: [f64; 2]) -> SimulationResult {
    let mut seed = 1_u64;
    let mut result = SimulationResult::default();
    let mut random = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((seed >> 32) + 1) as f64 / 2_f64.powi(32)
    };
    for _ in 0..ROLLOUTS {
        let mut both = <[VersionCounts; 2]>::default();
        let mut verdict = None;
        let mut end = u64::MAX;
        for second in 0.. {
            for _ in 0..per_second {
                let version = usize::from(random() <= weight);
                let status = if random() <= errors[version] {
                    500
                } else {
                    200
                };
                record(
                    &mut both[version],
                    status,
                    Duration::from_secs_f64((0.02 / random().powf(0.7)).min(9.0)),
                );
            }
            if verdict.is_none() {
                verdict = judge(
                    &CanaryAnalysis::default(),
                    &both[0],
                    &both[1],
                    Duration::from_secs(second),
                );
                end = second + DELAY;
            } else if second == end {
                break;
            }
        }
        result.promoted += u32::from(matches!(verdict, Some(Passed(_))));
        result.rolled_back += u32::from(matches!(verdict, Some(Failed(_))));
        result.canary_requests_max = result.canary_requests_max.max(requests(&both[1]));
    }
    println!("{per_second}/s, weight {weight}, errors {errors:?}: {result:?}");
    result
}

#[test]
fn simulated_equal_versions_are_rarely_rolled_back() {
    for (per_second, weight) in [(1, 0.05), (1, 0.1), (1, 0.9), (10, 0.5)] {
        for errors in [0.0, 0.03, 0.3] {
            let result = simulate(per_second, weight, [errors; 2]);
            assert!(result.rolled_back < ROLLOUTS / 100 && result.promoted > ROLLOUTS * 9 / 10);
        }
    }
}

#[test]
fn simulated_broken_versions_are_rolled_back() {
    for weight in [0.05, 0.1, 0.5, 0.9, 1.0] {
        let result = simulate(1, weight, [0.0, 1.0]);
        assert!(result.rolled_back == ROLLOUTS && result.canary_requests_max <= 20);
    }
    assert!(simulate(1, 0.1, [0.03, 1.0]).canary_requests_max <= 20);
    assert!(simulate(1, 0.1, [0.0, 0.2]).promoted < ROLLOUTS / 50);
    assert!(simulate(10, 0.1, [0.0, 0.05]).promoted < ROLLOUTS / 100);
}
