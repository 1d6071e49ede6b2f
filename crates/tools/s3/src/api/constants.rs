//! Reads of settings that this server does not have. Each gets S3's response for a new bucket.

use http::StatusCode;
use http::header::CONTENT_TYPE;
use s3s::{HttpResponse, S3Error, S3Result, s3_error};

use super::Call;
use crate::error::custom;
use crate::xml;

fn document(root: &str, content: &str) -> S3Result<HttpResponse> {
    let namespace = "http://s3.amazonaws.com/doc/2006-03-01/";
    let body = format!(r#"{}<{root} xmlns="{namespace}">{content}</{root}>"#, xml::DECLARATION);
    let response = http::Response::builder().header(CONTENT_TYPE, "application/xml");
    response.body(body.into()).map_err(S3Error::internal_error)
}

fn missing(code: &str, setting: &str) -> S3Result<HttpResponse> {
    Err(custom(StatusCode::NOT_FOUND, code, format!("Buckets of this server have no {setting}.")))
}

impl Call {
    /// Returns `None` for the other operations.
    pub async fn constant(&self) -> Option<S3Result<HttpResponse>> {
        Some(match self.request.operation.name {
            "GetBucketVersioning" => document("VersioningConfiguration", ""),
            "GetBucketLogging" => document("BucketLoggingStatus", ""),
            "GetBucketNotificationConfiguration" => document("NotificationConfiguration", ""),
            "GetBucketAccelerateConfiguration" => document("AccelerateConfiguration", ""),
            "GetBucketRequestPayment" => {
                document("RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>")
            }
            "GetBucketOwnershipControls" => document(
                "OwnershipControls",
                "<Rule><ObjectOwnership>BucketOwnerEnforced</ObjectOwnership></Rule>",
            ),
            "GetBucketAcl" => self.acl(),
            "GetObjectAcl" => self.find(&self.request.key).await.and_then(|_| self.acl()),
            "GetBucketTagging" => missing("NoSuchTagSet", "tags"),
            "GetBucketCors" => missing("NoSuchCORSConfiguration", "CORS rules"),
            "GetBucketWebsite" => missing("NoSuchWebsiteConfiguration", "website"),
            "GetBucketLifecycleConfiguration" => {
                missing("NoSuchLifecycleConfiguration", "lifecycle rules")
            }
            "GetBucketReplication" => {
                missing("ReplicationConfigurationNotFoundError", "replication rules")
            }
            "GetObjectLockConfiguration" => {
                missing("ObjectLockConfigurationNotFoundError", "Object Lock")
            }
            "GetPublicAccessBlock" => {
                missing("NoSuchPublicAccessBlockConfiguration", "public access block")
            }
            "GetObjectRetention" | "GetObjectLegalHold" => {
                Err(s3_error!(InvalidRequest, "Bucket is missing Object Lock Configuration"))
            }
            _ => return None,
        })
    }

    /// ACLs are disabled, so the bucket's owner has full control of everything.
    fn acl(&self) -> S3Result<HttpResponse> {
        let id = format!("<ID>{}</ID>", self.bucket()?.owner);
        let kind =
            r#"xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="CanonicalUser""#;
        let content = format!(
            "<Owner>{id}</Owner><AccessControlList><Grant><Grantee {kind}>{id}</Grantee>\
             <Permission>FULL_CONTROL</Permission></Grant></AccessControlList>"
        );
        document("AccessControlPolicy", &content)
    }
}
