//! Names and ids of images as users write them.

use muster_agent::executor::images::{ImageStore, ImageSummary};
use muster_types::{parse, show::counted};
use tonic::Status;

use super::rejected;

const DIGEST: &str = "sha256:";

/// Returns a name as it is, and the beginning of an id as the whole id. A name comes first, because
/// it can look like an id.
pub(crate) async fn resolve(images: &dyn ImageStore, requested: &str) -> Result<String, Status> {
    let digits = requested.strip_prefix(DIGEST).unwrap_or(requested);
    let is_id = !digits.is_empty()
        && digits
            .bytes()
            .all(|digit| digit.is_ascii_digit() || (b'a'..=b'f').contains(&digit));
    if !is_id {
        parse::image(requested).map_err(|error| Status::invalid_argument(error.to_string()))?;
        return Ok(requested.to_owned());
    }
    let present = images.images().await;
    choose(
        &present.map_err(|error| rejected(requested, error))?,
        requested,
        digits,
    )
}

fn choose(images: &[ImageSummary], requested: &str, digits: &str) -> Result<String, Status> {
    let latest = format!("{requested}:latest");
    let mut tags = images.iter().flat_map(|image| &image.tags);
    if tags.any(|tag| *tag == requested || *tag == latest) {
        return Ok(requested.to_owned());
    }
    let is_meant = |image: &&ImageSummary| {
        let id = image.id.strip_prefix(DIGEST).unwrap_or(&image.id);
        id.starts_with(digits)
    };
    let found: Vec<&ImageSummary> = images.iter().filter(is_meant).collect();
    match found.as_slice() {
        [] => Ok(requested.to_owned()),
        [only] => Ok(only.id.clone()),
        several => Err(Status::invalid_argument(format!(
            "the ids of {} begin with {requested}; write more of the id",
            counted(several.len(), "image")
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
        let choose =
            |requested: &str| choose(&images, requested, requested.trim_start_matches(DIGEST));
        assert_eq!(choose("ab01").unwrap(), "sha256:ab01");
        assert_eq!(choose("sha256:ab02").unwrap(), "sha256:ab02");
        assert_eq!(choose("cafe").unwrap(), "cafe");
        assert_eq!(choose("77").unwrap(), "77");
        let unclear = choose("ab").unwrap_err();
        assert!(unclear.message().starts_with("the ids of 2 images"));
    }
}
