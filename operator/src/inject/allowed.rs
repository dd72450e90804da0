//! Whether the sidecar that a policy describes is allowed: by the bounds of the platform, and by LimitRanges. Pure.

use std::collections::BTreeMap;

use crds::{
    policy::{Mode, SidecarPolicy},
    units::Quantity,
};
use kube::ResourceExt;

use super::{
    InjectError, Platform, Settings, bounds::allows_image, error::shown, limit_range::LimitRange,
    placement::Placement, pod_shape::PodShape, rollout, shape::Shape,
};

/// Whether pods without overrides may have what the policy says.
pub fn check_bounds(policy: &SidecarPolicy, settings: &Settings) -> Result<(), InjectError> {
    let image = rollout::wanted(policy, settings);
    let shape = Shape::new(policy, &BTreeMap::new(), &PodShape::default(), Platform::NEW, image, settings)?;
    within_bounds(policy, &shape, settings)
}

/// The same by the LimitRanges of a namespace.
pub fn check_limit_range(
    policy: &SidecarPolicy,
    limit_range: LimitRange,
    settings: &Settings,
) -> Result<(), InjectError> {
    let pod_shape = PodShape { limit_range, ..PodShape::default() };
    let image = rollout::wanted(policy, settings);
    let shape = Shape::new(policy, &BTreeMap::new(), &pod_shape, Platform::NEW, image, settings)?;
    limit_range.check(&shape.container)
}

/// Whether a sidecar of this shape keeps to the bounds.
pub(super) fn within_bounds(
    policy: &SidecarPolicy,
    shape: &Shape,
    settings: &Settings,
) -> Result<(), InjectError> {
    let bounds = &settings.bounds;
    let refuse = |asked: String, allowed: String| {
        Err(InjectError::Bound { policy: policy.name_any(), asked, allowed })
    };
    let image = shape.container["image"].as_str().unwrap_or_default();
    if !allows_image(image, settings) {
        return refuse(format!("image {}", shown(image)), bounds.images.join(", "));
    }
    for (resource, most) in [("cpu", &bounds.cpu), ("memory", &bounds.memory)] {
        let Some(most) = most else { continue };
        for kind in ["requests", "limits"] {
            let written = shape.container["resources"][kind][resource].as_str();
            let amount: Option<Quantity> = written.and_then(|text| text.parse().ok());
            let is_more = |amount: &Quantity| amount.thousandths() > most.thousandths();
            if let Some(amount) = amount.filter(is_more) {
                return refuse(format!("{resource} {kind} of {amount}"), format!("at most {most}"));
            }
        }
    }
    let mode = match shape.placement {
        Placement::Native => Mode::Native,
        Placement::Container => Mode::Container,
    };
    if !bounds.modes.is_empty() && !bounds.modes.contains(&mode) {
        return refuse(format!("mode {mode:?}"), format!("{:?}", bounds.modes));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::inject::bounds::Bounds;

    fn refusal(injection: Value, bounds: Bounds) -> Option<String> {
        let settings = Settings { bounds, ..Settings::new("own:1", "sidecar-system") };
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "data"}, "spec": {"injection": injection},
        });
        check_bounds(&serde_json::from_value(policy).unwrap(), &settings).err().map(|error| error.to_string())
    }

    #[test]
    fn a_policy_may_go_as_far_as_the_platform_lets_it() {
        let images =
            || Bounds { images: vec!["reg/team/*".to_owned(), "other:2".to_owned()], ..Bounds::default() };
        for (image, allowed) in
            [("reg/team/a:1", true), ("other:2", true), ("other:3", false), ("own:1", true)]
        {
            let refused = refusal(json!({"image": image}), images());
            assert_eq!(refused.is_none(), allowed, "{image}: {refused:?}");
        }
        assert_eq!(refusal(json!({}), images()), None);

        let amounts = || Bounds {
            cpu: Some("500m".parse().unwrap()),
            memory: Some("256Mi".parse().unwrap()),
            ..Bounds::default()
        };
        assert_eq!(
            refusal(json!({"resources": {"limits": {"cpu": "0.5", "memory": "268435456"}}}), amounts()),
            None
        );
        let message = refusal(json!({"resources": {"requests": {"cpu": "1"}}}), amounts()).unwrap();
        assert!(message.contains("cpu requests of 1") && message.contains("at most 500m"), "{message}");
        assert!(refusal(json!({"resources": {"limits": {"memory": "1Gi"}}}), amounts()).is_some());

        let native = || Bounds { modes: vec![Mode::Native], ..Bounds::default() };
        assert_eq!(refusal(json!({}), native()), None);
        assert!(refusal(json!({"mode": "Container"}), native()).unwrap().contains("mode Container"));
    }

    #[test]
    fn a_policy_with_a_cache_keeps_to_the_bounds_by_default() {
        let bounds = Bounds { memory: Some("0.2G".parse().unwrap()), ..Bounds::default() };
        let settings = Settings { bounds, ..Settings::new("own:1", "sidecar-system") };
        let cache = json!({"endpoint": "http://store:9000", "bucket": "cache", "credentialsSecret": {"name": "cache"}});
        let policy = json!({
            "apiVersion": "sidecar.io/v1alpha1", "kind": "SidecarPolicy", "metadata": {"name": "data"},
            "spec": {"http": [{"name": "a", "port": 9000, "sites": [], "cache": cache}]},
        });
        let policy: SidecarPolicy = serde_json::from_value(policy).unwrap();
        check_bounds(&policy, &settings).unwrap();
        let (annotations, pod_shape) = (Default::default(), PodShape::default());
        let shape = Shape::new(&policy, &annotations, &pod_shape, Platform::NEW, "own:1", &settings).unwrap();
        assert_eq!(shape.container["resources"]["limits"]["memory"], "0.2G", "its hash has the text");
    }
}
