//! The handlers of the operations. `front.rs` has authorized each request that arrives here.

mod buckets;
mod constants;
mod copy;
mod headers;
mod listing;
mod multipart;
mod objects;
mod preconditions;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use s3s::dto::{self, ETag, Timestamp};
use s3s::{S3, S3Request, S3Response, S3Result, s3_error};
use time::OffsetDateTime;

pub use self::copy::serve_source;
use crate::error::{StoreResult, no_such_bucket, no_such_upload};
use crate::front::Server;
use crate::keyward::Caller;
use crate::request::Request;
use crate::store::{Bucket, Store, Upload};

type Response<T> = S3Result<S3Response<T>>;

/// An authorized request, with the rows that the decision was based on.
pub struct Call {
    server: Arc<Server>,
    pub request: Arc<Request>,
    pub caller: Caller,
    bucket: Option<Arc<Bucket>>,
    upload: Option<Upload>,
}

impl Call {
    pub fn new(
        server: Arc<Server>,
        request: Arc<Request>,
        caller: Caller,
        bucket: Option<Bucket>,
        upload: Option<Upload>,
    ) -> Self {
        Self { server, request, caller, bucket: bucket.map(Arc::new), upload }
    }

    fn bucket(&self) -> S3Result<&Arc<Bucket>> {
        self.bucket.as_ref().ok_or_else(no_such_bucket)
    }

    fn upload(&self) -> S3Result<&Upload> {
        self.upload.as_ref().ok_or_else(no_such_upload)
    }

    /// Works on the request's bucket, on a blocking thread.
    async fn store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Store>, &Bucket, &Request) -> StoreResult<T> + Send + 'static,
    ) -> S3Result<T> {
        let (bucket, request) = (self.bucket()?.clone(), self.request.clone());
        self.server.store.run(move |store| work(store, &bucket, &request)).await
    }
}

pub fn check_owner(request: &Request, header: &str, owner: &str) -> S3Result {
    match request.header(header).filter(|expected| *expected != owner) {
        Some(expected) => {
            Err(s3_error!(AccessDenied, "Account {expected} does not own the bucket."))
        }
        None => Ok(()),
    }
}

fn empty<T: Default>() -> Response<T> {
    Ok(S3Response::new(T::default()))
}

fn timestamp(seconds: i64) -> Option<Timestamp> {
    OffsetDateTime::from_unix_timestamp(seconds).ok().map(Into::into)
}

fn etag(value: &str) -> Option<ETag> {
    Some(ETag::Strong(value.into()))
}

fn owner(account: &str) -> Option<dto::Owner> {
    Some(dto::Owner { id: Some(account.into()), display_name: None })
}

/// Returns a value of one of S3's enumerations.
fn named<T: From<String>>(name: &str) -> Option<T> {
    Some(name.to_owned().into())
}

/// Sets the checksum of an XML element, which has a member for each algorithm.
macro_rules! set_checksum {
    ($element:expr, $checksum:expr) => {
        if let Some($crate::checksum::Checksum { algorithm, value }) = $checksum {
            use $crate::checksum::Algorithm;
            match algorithm {
                Algorithm::Crc32 => $element.checksum_crc32 = Some(value),
                Algorithm::Crc32c => $element.checksum_crc32c = Some(value),
                Algorithm::Crc64Nvme => $element.checksum_crc64nvme = Some(value),
                Algorithm::Sha1 => $element.checksum_sha1 = Some(value),
                Algorithm::Sha256 => $element.checksum_sha256 = Some(value),
            }
        }
    };
}
use set_checksum;

/// Passes each operation to the method of [`Call`] with the same name.
pub struct Api;

macro_rules! handlers {
    ($($name:ident($($argument:ident)?): $input:ident -> $output:ident;)*) => {
        #[async_trait::async_trait]
        impl S3 for Api {$(
            async fn $name(&self, request: S3Request<dto::$input>) -> Response<dto::$output> {
                let call = request.extensions.get::<Arc<Call>>();
                call.ok_or_else(|| s3_error!(AccessDenied))?.$name($(request.$argument)?).await
            }
        )*}
    };
}

handlers! {
    list_buckets(input): ListBucketsInput -> ListBucketsOutput;
    create_bucket(): CreateBucketInput -> CreateBucketOutput;
    head_bucket(): HeadBucketInput -> HeadBucketOutput;
    delete_bucket(): DeleteBucketInput -> DeleteBucketOutput;
    get_bucket_location(): GetBucketLocationInput -> GetBucketLocationOutput;
    get_bucket_encryption(): GetBucketEncryptionInput -> GetBucketEncryptionOutput;
    put_bucket_encryption(input): PutBucketEncryptionInput -> PutBucketEncryptionOutput;
    delete_bucket_encryption(): DeleteBucketEncryptionInput -> DeleteBucketEncryptionOutput;
    get_bucket_policy(): GetBucketPolicyInput -> GetBucketPolicyOutput;
    put_bucket_policy(input): PutBucketPolicyInput -> PutBucketPolicyOutput;
    delete_bucket_policy(): DeleteBucketPolicyInput -> DeleteBucketPolicyOutput;
    list_objects(input): ListObjectsInput -> ListObjectsOutput;
    list_objects_v2(input): ListObjectsV2Input -> ListObjectsV2Output;
    put_object(input): PutObjectInput -> PutObjectOutput;
    get_object(): GetObjectInput -> GetObjectOutput;
    head_object(): HeadObjectInput -> HeadObjectOutput;
    copy_object(): CopyObjectInput -> CopyObjectOutput;
    delete_object(): DeleteObjectInput -> DeleteObjectOutput;
    delete_objects(input): DeleteObjectsInput -> DeleteObjectsOutput;
    get_object_tagging(): GetObjectTaggingInput -> GetObjectTaggingOutput;
    put_object_tagging(input): PutObjectTaggingInput -> PutObjectTaggingOutput;
    delete_object_tagging(): DeleteObjectTaggingInput -> DeleteObjectTaggingOutput;
    create_multipart_upload(): CreateMultipartUploadInput -> CreateMultipartUploadOutput;
    upload_part(input): UploadPartInput -> UploadPartOutput;
    upload_part_copy(): UploadPartCopyInput -> UploadPartCopyOutput;
    complete_multipart_upload(input): CompleteMultipartUploadInput -> CompleteMultipartUploadOutput;
    abort_multipart_upload(): AbortMultipartUploadInput -> AbortMultipartUploadOutput;
    list_parts(input): ListPartsInput -> ListPartsOutput;
    list_multipart_uploads(input): ListMultipartUploadsInput -> ListMultipartUploadsOutput;
}
