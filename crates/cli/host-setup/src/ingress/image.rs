//! Chooses Traefik's image: the configured one, or else one that was set on the DaemonSet, or else the pinned one.

use serde_json::Value;

/// The pinned Traefik image. `hack/pins` checks it for newer patch releases.
pub const IMAGE: &str = "docker.io/library/traefik:v3.7.20";
/// The value that removes the image setting.
pub const DEFAULT_IMAGE: &str = "default";
/// Records the image that we set last, which distinguishes it from one that the administrator has set.
pub const APPLIED_IMAGE_ANNOTATION: &str = "addons.coxswain.io/applied-image";
/// The pinned image of the releases that did not record it.
const LEGACY_PINNED_IMAGE: &str = "docker.io/library/traefik:v3.7.1";

#[derive(Debug, PartialEq)]
pub(crate) struct ImageChoice {
    pub image: String,
    /// The value of [`APPLIED_IMAGE_ANNOTATION`].
    pub applied: String,
    pub warning: Option<String>,
}

/// Checks the syntax of an image setting as far as the API server does, and returns it.
pub fn parse_image(text: &str) -> Result<String, String> {
    let is_valid = !text.is_empty()
        && !text.contains("://")
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:@[]".contains(c));
    is_valid.then(|| text.to_owned()).ok_or_else(|| format!("must be {DEFAULT_IMAGE} or an image, such as {IMAGE}"))
}

pub fn current_image(daemon_set: &Value) -> Option<&str> {
    daemon_set["spec"]["template"]["spec"]["containers"][0]["image"].as_str()
}

/// With `keeps_live`, the running image is not replaced by a newer pinned one. A configured image always applies.
pub fn choose(configured: Option<&str>, live: Option<&Value>, keeps_live: bool) -> ImageChoice {
    let ours = |image: &str| ImageChoice { image: image.to_owned(), applied: image.to_owned(), warning: None };
    let (running, applied) = match (configured, live.and_then(|live| Some((current_image(live)?, live)))) {
        (Some(image), _) => return ours(image),
        (None, None | Some((IMAGE, _))) => return ours(IMAGE),
        (None, Some((running, live))) => (running, live["metadata"]["annotations"][APPLIED_IMAGE_ANNOTATION].as_str()),
    };
    if running != applied.unwrap_or(LEGACY_PINNED_IMAGE) {
        let is_older = version(running).is_some_and(|own| Some(own) < version(IMAGE));
        let warning = is_older.then(|| {
            format!(
                "Traefik keeps the image {running} that was set on its DaemonSet. To follow the newer, pinned one, run: \
                 kubectl -n kube-system set image daemonset/coxswain-traefik traefik={IMAGE}"
            )
        });
        return ImageChoice { image: running.to_owned(), applied: IMAGE.to_owned(), warning };
    }
    ours(if keeps_live { running } else { IMAGE })
}

/// The numbers of a tag such as `v3.7.9`.
fn version(image: &str) -> Option<[u32; 3]> {
    let (_, tag) = image.split('@').next()?.rsplit_once(':')?;
    let numbers: Option<Vec<u32>> = tag.trim_start_matches('v').split('.').map(|part| part.parse().ok()).collect();
    numbers?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn daemon_set(image: &str, applied: Option<&str>) -> Value {
        let template = json!({"spec": {"containers": [{"image": image}]}});
        json!({"metadata": {"annotations": {APPLIED_IMAGE_ANNOTATION: applied}}, "spec": {"template": template}})
    }

    #[test]
    fn the_pinned_image_has_the_fix_for_cve_2026_71324() {
        assert!(version(IMAGE) >= Some([3, 7, 9]));
    }

    #[test]
    fn an_upgrade_replaces_only_an_image_that_we_chose() {
        let (newer, older, mirrored) = ("traefik:v3.9.0", "a.test:5000/traefik:v3.7.9", "a.test/traefik@sha256:0");
        for (configured, live, applied, keeps_live, expected, warns) in [
            (None, LEGACY_PINNED_IMAGE, None, false, IMAGE, false),
            (None, LEGACY_PINNED_IMAGE, None, true, LEGACY_PINNED_IMAGE, false),
            (None, newer, None, false, newer, false),
            (None, older, Some(IMAGE), false, older, true),
            (None, mirrored, Some(IMAGE), false, mirrored, false),
            (None, mirrored, Some(mirrored), false, IMAGE, false),
            (None, IMAGE, Some(older), true, IMAGE, false),
            (Some(mirrored), newer, Some(IMAGE), true, mirrored, false),
        ] {
            let choice = choose(configured, Some(&daemon_set(live, applied)), keeps_live);
            assert_eq!((&*choice.image, choice.warning.is_some()), (expected, warns), "{live} {applied:?}");
            let again = choose(configured, Some(&daemon_set(&choice.image, Some(&choice.applied))), keeps_live);
            assert_eq!(again, choice);
        }
        assert_eq!(choose(None, None, true).image, IMAGE);
    }

    #[test]
    fn a_setting_must_look_like_an_image() {
        let settings = [IMAGE, "[::1]:5000/a@sha256:0f", "", "a b", "https://a.test/traefik", "a\n"];
        assert_eq!(settings.map(|text| parse_image(text).is_ok()), [true, true, false, false, false, false]);
    }
}
