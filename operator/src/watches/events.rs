//! Watches objects as plain JSON, and parses them afterwards. A typed watch would compile kube's watcher and two
//! more parsers for every kind.

use std::borrow::Cow;

use futures::{StreamExt, stream::BoxStream};
use kube::{
    Api, Client, Resource,
    core::{ApiResource, DynamicResourceScope, ObjectMeta},
    runtime::{
        WatchStreamExt,
        watcher::{self, Event, watcher},
    },
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use crate::watch_backoff::WatchBackoff;

type Events<K> = BoxStream<'static, watcher::Result<Event<K>>>;

/// Returns the events of all objects of kind `K`, without their managed fields. Backs off after each error.
pub(super) fn watch_events<K>(client: Client, config: watcher::Config) -> Events<K>
where
    K: Resource<DynamicType = ()> + DeserializeOwned + Send + 'static,
{
    let watch = if K::metadata_api() { watch_json::<true> } else { watch_json::<false> };
    watch(client, &ApiResource::erase::<K>(&()), config)
        .map(|event| convert(event?, serde_json::from_value))
        .backoff(WatchBackoff::default())
        .boxed()
}

fn watch_json<const METADATA_ONLY: bool>(
    client: Client,
    kind: &ApiResource,
    config: watcher::Config,
) -> Events<Value> {
    let api = Api::<JsonObject<METADATA_ONLY>>::all_with(client, kind);
    watcher(api, config).map(|event| convert(event?, |object| Ok(object.json))).boxed()
}

fn convert<A, B>(event: Event<A>, parse: fn(A) -> serde_json::Result<B>) -> watcher::Result<Event<B>> {
    let parse =
        |object| parse(object).map_err(|error| watcher::Error::WatchFailed(kube::Error::SerdeError(error)));
    Ok(match event {
        Event::Apply(object) => Event::Apply(parse(object)?),
        Event::Delete(object) => Event::Delete(parse(object)?),
        Event::Init => Event::Init,
        Event::InitApply(object) => Event::InitApply(parse(object)?),
        Event::InitDone => Event::InitDone,
    })
}

#[derive(Debug, Clone, Deserialize)]
#[serde(from = "Value")]
struct JsonObject<const METADATA_ONLY: bool> {
    json: Value,
    /// Has only the resource version, from which the watcher resumes.
    metadata: ObjectMeta,
}

impl<const METADATA_ONLY: bool> From<Value> for JsonObject<METADATA_ONLY> {
    fn from(mut json: Value) -> Self {
        // Managed fields can be most of an object, so a page of a list must not hold on to them.
        if let Some(Value::Object(metadata)) = json.get_mut("metadata") {
            metadata.remove("managedFields");
        }
        let resource_version = json["metadata"]["resourceVersion"].as_str().map(str::to_owned);
        Self { json, metadata: ObjectMeta { resource_version, ..ObjectMeta::default() } }
    }
}

impl<const METADATA_ONLY: bool> Resource for JsonObject<METADATA_ONLY> {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.kind)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.group)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.version)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        Cow::from(&resource.plural)
    }

    fn metadata_api() -> bool {
        METADATA_ONLY
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use hyper::{Request, Response, header::ACCEPT};
    use k8s_openapi::api::core::v1::Pod;
    use kube::{client::Body, core::PartialObjectMeta};
    use serde_json::json;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watch_backs_off_and_resumes_after_unparsable_object() {
        let server = tower::service_fn(|request: Request<Body>| async move {
            assert!(request.headers()[ACCEPT].to_str().unwrap().contains("PartialObjectMetadata"));
            let added = |metadata: Value| json!({"type": "ADDED", "object": {"metadata": metadata}});
            let query = request.uri().query().unwrap();
            let body = if query.contains("resourceVersion=1") {
                added(json!({"resourceVersion": "2", "labels": 7}))
            } else if query.contains("resourceVersion=2") {
                added(json!({"resourceVersion": "3", "managedFields": [{}]}))
            } else {
                json!({"metadata": {"resourceVersion": "1"}, "items": []})
            };
            Ok::<_, Infallible>(Response::new(Body::from(body.to_string().into_bytes())))
        });
        let client = Client::new(server, "default");
        let start = Instant::now();
        let events = watch_events::<PartialObjectMeta<Pod>>(client, watcher::Config::default());
        let events: Vec<_> = events.take(4).collect().await;
        let [Ok(Event::Init), Ok(Event::InitDone), Err(_), Ok(Event::Apply(pod))] = &events[..] else {
            panic!("{events:?}")
        };
        assert_eq!(pod.metadata.managed_fields, None);
        assert!(!start.elapsed().is_zero());
    }
}
