//! Resolves what a user writes for an image, which is a name, an id, or the beginning of an id.
//!
//! A name takes precedence over an id that begins with the same characters. A prefix of several ids is an error. Input
//! that matches no image is returned unchanged, so the caller has to handle a missing image.

use muster_agent::executor::images::{ImageStore, ImageSummary};
use muster_types::{parse, show::counted};
use tonic::Status;

use super::image_status;

const DIGEST_PREFIX: &str = "sha256:";

/// Returns the whole id if `requested` is the beginning of exactly one image's id, and otherwise `requested` itself.
/// A name such as `cafe` can look like an id, and then the image of that name takes precedence.
pub(crate) async fn resolve(images: &dyn ImageStore, requested: &str) -> Result<String, Status> {
    let digits = requested.strip_prefix(DIGEST_PREFIX).unwrap_or(requested);
    let may_be_id = !digits.is_empty()
        && digits
            .bytes()
            .all(|digit| digit.is_ascii_digit() || (b'a'..=b'f').contains(&digit));
    if !may_be_id {
        parse::image(requested).map_err(|error| Status::invalid_argument(error.to_string()))?;
        return Ok(requested.to_owned());
    }
    let summaries = images
        .images()
        .await
        .map_err(|error| image_status(requested, error))?;
    choose(&summaries, requested, digits)
}

fn choose(images: &[ImageSummary], requested: &str, digits: &str) -> Result<String, Status> {
    let latest = format!("{requested}:latest");
    let mut tags = images.iter().flat_map(|image| &image.tags);
    if tags.any(|tag| *tag == requested || *tag == latest) {
        return Ok(requested.to_owned());
    }
    let has_id_prefix = |image: &&ImageSummary| {
        let id = image.id.strip_prefix(DIGEST_PREFIX).unwrap_or(&image.id);
        id.starts_with(digits)
    };
    let matches: Vec<&ImageSummary> = images.iter().filter(has_id_prefix).collect();
    match matches.as_slice() {
        [] => Ok(requested.to_owned()),
        [image] => Ok(image.id.clone()),
        _ => Err(Status::invalid_argument(format!(
            "the ids of {} begin with {requested}; write more of the id",
            counted(matches.len(), "image")
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_beginning_of_an_id_is_enough() {
        let image = |id: &str, tag: &str| ImageSummary {
            id: format!("sha256:{id}"),
            tags: vec![tag.to_owned()],
            ..ImageSummary::default()
        };
        let images = [image("ab01", "web:1"), image("ab02", "cafe:latest")];
        let choose = |requested: &str| {
            choose(
                &images,
                requested,
                requested.trim_start_matches(DIGEST_PREFIX),
            )
        };
        assert_eq!(choose("ab01").unwrap(), "sha256:ab01");
        assert_eq!(choose("sha256:ab02").unwrap(), "sha256:ab02");
        assert_eq!(choose("cafe").unwrap(), "cafe");
        assert_eq!(choose("77").unwrap(), "77");
        let unclear = choose("ab").unwrap_err();
        assert!(unclear.message().starts_with("the ids of 2 images"));
    }
}
