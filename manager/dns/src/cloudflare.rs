//! Reads and sets the flag `proxied` of Cloudflare's records, which `dns-update-lite` does not expose.
//!
//! Cloudflare proxies a name as long as one of its `A` and `AAAA` records has the flag.

use std::time::Duration;

use dns_update_lite::{
    Error, config,
    http::{HttpClient, HttpClientBuilder},
};
use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

/// Number of repetitions after 429 or 503, as in the library's own requests.
const RETRIES_MAX: u32 = 3;

pub(crate) struct CloudflareClient {
    client: HttpClient,
}

#[derive(Deserialize)]
struct Listing<T> {
    result: Vec<T>,
}

#[derive(Deserialize)]
struct ListedZone {
    id: String,
}

#[derive(Deserialize)]
struct ListedRecord {
    id: String,
    #[serde(default)]
    proxied: bool,
}

#[derive(Serialize)]
struct RecordChange {
    proxied: bool,
}

impl CloudflareClient {
    pub(crate) fn new(token: &str, timeout: Duration) -> Self {
        let client = HttpClientBuilder::default()
            .with_header("Authorization", format!("Bearer {token}"))
            .with_timeout(Some(timeout))
            .build();
        Self { client }
    }

    pub(crate) async fn is_proxied(&self, zone: &str, name: &str) -> Result<bool, Error> {
        let url = self.records_url(zone).await?;
        let records = self.address_records(&url, name).await?;
        Ok(records.iter().any(|record| record.proxied))
    }

    /// Sets the flag on all records of a proxied name, so the removal of one record cannot turn the proxy off.
    pub(crate) async fn keep_proxied(&self, zone: &str, name: &str) -> Result<(), Error> {
        let url = self.records_url(zone).await?;
        let records = self.address_records(&url, name).await?;
        if !records.iter().any(|record| record.proxied) {
            return Ok(());
        }
        for record in records {
            if !record.proxied {
                self.client
                    .patch(format!("{url}/{}", record.id))
                    .with_body(RecordChange { proxied: true })?
                    .send_with_retry::<IgnoredAny>(RETRIES_MAX)
                    .await?;
            }
        }
        Ok(())
    }

    /// Like the library, this takes the closest zone above `zone` if the account does not have `zone` itself.
    async fn records_url(&self, zone: &str) -> Result<String, Error> {
        let endpoint = config::cloudflare_endpoint();
        let mut candidate = zone;
        while let Some((_, parent)) = candidate.split_once('.') {
            let url = format!("{endpoint}/zones?name={candidate}");
            let zones: Vec<ListedZone> = self.list(url).await?;
            if let Some(listed) = zones.first() {
                return Ok(format!("{endpoint}/zones/{}/dns_records", listed.id));
            }
            candidate = parent;
        }
        Err(Error::Api(format!("the account has no zone {zone}")))
    }

    async fn address_records(&self, url: &str, name: &str) -> Result<Vec<ListedRecord>, Error> {
        let mut records = Vec::new();
        for kind in ["A", "AAAA"] {
            let query = format!("{url}?name={name}&type={kind}&per_page=100");
            records.extend(self.list::<ListedRecord>(query).await?);
        }
        Ok(records)
    }

    async fn list<T: DeserializeOwned>(&self, url: String) -> Result<Vec<T>, Error> {
        let listing: Listing<T> = self.client.get(url).send_with_retry(RETRIES_MAX).await?;
        Ok(listing.result)
    }
}
