// A job with the defaults of AWS's SDK for JavaScript: it retries, but has no timeout and one Region.
//   keyward drill app -- node job.cjs
const { KMS } = require("@aws-sdk/client-kms");

new KMS().encrypt({ KeyId: "alias/app", Plaintext: Buffer.from("an order") });
