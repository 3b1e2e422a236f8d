//! Clients that use the label of one service as a register, through Docker's API. An update names the version
//! that was read, so it is a compare-and-swap.

use anyhow::{Context, Result};

use crate::{
    lab::MANAGERS,
    run::{
        Run,
        record::{Call, CallEffect},
    },
};

pub(super) fn client(run: &Run, manager: usize) -> impl FnMut() + Send {
    let mut value = manager as u64;
    move || {
        value += MANAGERS as u64;
        // A failed read says nothing about the register.
        drop(read_and_swap(run, manager, value));
    }
}

fn read_and_swap(run: &Run, manager: usize, to: u64) -> Result<()> {
    let note = |began, effect| {
        let ended = run.recorder.now();
        run.recorder.record().calls.push(Call {
            began,
            ended,
            effect,
        });
    };
    let api = run
        .lab
        .http
        .at_socket(&run.lab.machines[manager].api_socket())?;
    let began = run.recorder.now();
    let mut service = api.api("services/register", None)?;
    let from = service["Spec"]["Labels"]["value"]
        .as_str()
        .context("no label")?
        .parse()?;
    note(began, CallEffect::Read(from));

    // The delay lets other clients come between the read and the swap.
    std::thread::sleep(std::time::Duration::from_millis(rand::random_range(0..500)));
    service["Spec"]["Labels"]["value"] = to.to_string().into();
    let path = format!(
        "services/register/update?version={}",
        service["Version"]["Index"]
    );
    let began = run.recorder.now();
    let applied = match api.api(&path, Some(&service["Spec"])) {
        Ok(_) => Some(true),
        // Docker's clients recognize a conflict by these words.
        Err(error) => error
            .to_string()
            .contains("update out of sequence")
            .then_some(false),
    };
    note(began, CallEffect::Swap { from, to, applied });
    Ok(())
}
