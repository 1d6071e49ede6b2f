//! The SDK that an application uses, and what it calls the settings that advice is about.

/// The SDK setting that a piece of advice asks to change.
#[derive(Clone, Copy)]
pub enum Setting {
    Retries,
    Timeout,
}

pub struct Sdk {
    /// The start of a word in `User-Agent`.
    agent: &'static str,
    name: &'static str,
    retries: &'static str,
    timeout: &'static str,
}

const fn sdk(
    agent: &'static str,
    name: &'static str,
    retries: &'static str,
    timeout: &'static str,
) -> Sdk {
    Sdk { agent, name, retries, timeout }
}

/// The known SDKs. The first match wins.
const SDKS: [Sdk; 12] = [
    sdk(
        "aws-cli/",
        "the aws CLI",
        "AWS_RETRY_MODE=standard and AWS_MAX_ATTEMPTS",
        "--cli-read-timeout",
    ),
    sdk(
        "Botocore/",
        "boto3",
        "Config(retries={'mode': 'standard', 'total_max_attempts': 3})",
        "Config(read_timeout=2)",
    ),
    sdk(
        "aws-sdk-js/",
        "the SDK for JavaScript",
        "maxAttempts",
        "requestHandler: { requestTimeout: 2000, throwOnRequestTimeout: true }",
    ),
    sdk(
        "aws-sdk-nodejs/",
        "version 2 of the SDK for JavaScript",
        "maxRetries and retryDelayOptions",
        "httpOptions.timeout",
    ),
    sdk(
        "aws-sdk-go-v2/",
        "the SDK for Go",
        "config.WithRetryMaxAttempts",
        "awshttp.NewBuildableClient().WithTimeout, or the deadline of the context",
    ),
    sdk(
        "aws-sdk-go/",
        "version 1 of the SDK for Go",
        "Config.MaxRetries",
        "the Timeout of Config.HTTPClient",
    ),
    sdk(
        "aws-sdk-java/1",
        "version 1 of the SDK for Java",
        "ClientConfiguration.withMaxErrorRetry",
        "ClientConfiguration.withRequestTimeout",
    ),
    sdk(
        "aws-sdk-java/",
        "the SDK for Java",
        "ClientOverrideConfiguration's retryStrategy",
        "ClientOverrideConfiguration's apiCallAttemptTimeout",
    ),
    sdk(
        "aws-sdk-rust/",
        "the SDK for Rust",
        "RetryConfig::standard().with_max_attempts",
        "TimeoutConfig's operation_attempt_timeout",
    ),
    sdk(
        "aws-sdk-dotnet",
        "the SDK for .NET",
        "ClientConfig.MaxErrorRetry and RetryMode",
        "a CancellationToken, or ClientConfig.Timeout",
    ),
    sdk("aws-sdk-ruby", "the SDK for Ruby", "retry_mode and max_attempts", "http_read_timeout"),
    sdk("aws-sdk-php/", "the SDK for PHP", "the option retries", "the option http.timeout"),
];

impl Sdk {
    pub fn of(user_agent: &str) -> Option<&'static Self> {
        SDKS.iter().find(|sdk| user_agent.split(' ').any(|word| word.starts_with(sdk.agent)))
    }

    /// Returns a sentence that names the setting.
    pub fn names(&self, setting: Setting) -> String {
        let name = match setting {
            Setting::Retries => self.retries,
            Setting::Timeout => self.timeout,
        };
        format!("In {}, that is {name}.", self.name)
    }
}
