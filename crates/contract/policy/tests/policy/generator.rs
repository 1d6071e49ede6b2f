//! Generates seeded random cases. The vocabulary is small, so that statements often match.

use keyward_policy::PolicySource;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value as Json, json};

use crate::case::{Attachment, Call, ContextEntry, KEY, OWNER, PARTNER, Permissions, Scope};
use crate::notation::{self, one_or_many};

type Words = &'static [&'static str];

const CALLERS: Words = &["alice", "bob", "app", "app/1", "app/2", "guest", "job/1", "logs.example"];
const GRANTEES: Words = &["alice", "app", "app/1", "guest", "job", "job/1", "owner", "partner"];
const ACTIONS: Words =
    &["kms:Decrypt", "kms:Encrypt", "kms:DescribeKey", "kms:CreateGrant", "kms:DisableKey"];
const ACTION_PATTERNS: Words =
    &["*", "kms:*", "kms:De*", "KMS:??CRYPT", "kms:*e*Key", "sts:*", "kms:decrypt"];
const OPERATIONS: Words = &["Decrypt", "Encrypt", "DescribeKey", "CreateGrant"];
const RESOURCES: Words = &[KEY, "arn:aws:kms:eu-west-1:111111111111:key/a", "*"];
const RESOURCE_PATTERNS: Words = &[
    KEY,
    "arn:aws:kms:*:*:key/?",
    "arn:aws:kms:eu-*:111111111111:*",
    "arn:aws:kms:*:*:key/K1",
    "arn:aws:kms:*:*:key/${aws:username}",
    "arn:aws:kms:*:*:key/${kms:EncryptionContext:é, 'k'}*",
];
const CONSTRAINTS: Words =
    &["a=x", "A=x", "a=X", "é=y", "a=x,é=y", "a=x,É=y", "a=x,B=z", "A=x,b=z", "a=x,A=y"];
const STRING_KEYS: Words =
    &["aws:username", "aws:PrincipalTag/t", "kms:EncryptionContext:é", "aws:TagKeys"];
const STRING_OPERATORS: Words =
    &["Equals", "NotEquals", "EqualsIgnoreCase", "NotEqualsIgnoreCase", "Like", "NotLike"];
const CHARACTERS: Words = &["a", "a", "a", "a", "A", "é", "É", "*", "*", "?"];
const VARIABLES: Words = &[
    "${aws:username}",
    "${aws:principaltag/T, 'a'}",
    "${kms:EncryptionContext:é}",
    "${kms:RotationPeriodInDays}",
    "${*}",
    "${?}",
    "${$}",
];

/// Operators of one type, with a key of that type and values for policies and requests.
struct Family {
    key: &'static str,
    operators: Words,
    patterns: Words,
    values: Words,
}

const FAMILIES: &[Family] = &[
    Family {
        key: "kms:RotationPeriodInDays",
        operators: &[
            "NumericEquals",
            "NumericNotEquals",
            "NumericLessThan",
            "NumericLessThanEquals",
            "NumericGreaterThan",
            "NumericGreaterThanEquals",
            "StringEquals",
        ],
        patterns: &["90.0", "90.5", "-1.5", "1000"],
        values: &["-1", "0", "90", "91"],
    },
    Family {
        key: "aws:CurrentTime",
        operators: &[
            "DateEquals",
            "DateNotEquals",
            "DateLessThan",
            "DateLessThanEquals",
            "DateGreaterThan",
            "DateGreaterThanEquals",
        ],
        patterns: &["2030-01-01", "1893456001", "2029-12-31T18:30:00-05:30"],
        values: &["2029-12-31T23:59:59Z", "2030-01-01T00:00:00Z", "2030-01-01T00:00:01Z"],
    },
    Family {
        key: "aws:SecureTransport",
        operators: &["Bool", "StringEquals"],
        patterns: &["true"],
        values: &["true", "false"],
    },
    Family {
        key: "aws:SourceIp",
        operators: &["IpAddress", "NotIpAddress", "StringLike"],
        patterns: &["10.0.0.0/25", "10.0.0.9/8", "0.0.0.0/0", "::/0", "2001:db8::/33"],
        values: &["10.0.0.127", "10.0.0.128", "11.0.0.0", "2001:db8::1", "2001:db8:8000::"],
    },
    Family {
        key: "aws:SourceArn",
        operators: &["ArnEquals", "ArnLike", "ArnNotEquals", "ArnNotLike", "StringLike"],
        patterns: &[
            "arn:aws:*:*:*:a",
            "arn:*:s3:::?",
            "arn:aws:logs:*:*:*",
            "arn:aws:s3:::${aws:username}*",
        ],
        values: &["arn:aws:s3:::a", "arn:aws:s3:::A", "arn:aws:logs:eu-west-1:111111111111:g:a"],
    },
    Family {
        key: "kms:CallerAccount",
        operators: &["StringEquals", "StringNotLike"],
        patterns: &["1*", "00*"],
        values: &[OWNER, "000000000007"],
    },
    Family {
        key: "sts:ExternalId",
        operators: &["BinaryEquals"],
        patterns: &["YWJj"],
        values: &["YQ==", "YWI="],
    },
];

/// A key whose values come from any family, as text.
const UNTYPED_KEY: &str = "aws:RequestTag/any";

pub fn env_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

pub struct Generator {
    pub rng: ChaCha8Rng,
}

impl Generator {
    /// Uses a fixed seed unless `KEYWARD_POLICY_SEED` is set.
    pub fn seeded() -> Self {
        Self { rng: ChaCha8Rng::seed_from_u64(env_number("KEYWARD_POLICY_SEED", 1)) }
    }

    fn percent(&mut self, share: u32) -> bool {
        self.rng.random_ratio(share, 100)
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.random_range(0..items.len())]
    }

    fn family(&mut self) -> &'static Family {
        &FAMILIES[self.rng.random_range(0..FAMILIES.len())]
    }

    /// Picks between 1 and `most` words, each from a random list.
    fn words(&mut self, most: usize, lists: &[Words]) -> Vec<&'static str> {
        (0..self.rng.random_range(1..=most))
            .map(|_| {
                let list = self.pick(lists);
                self.pick(list)
            })
            .collect()
    }

    fn add_condition(&mut self, statement: &mut Json) {
        if self.percent(8) {
            statement["Condition"]["Null"][self.pick(STRING_KEYS)] = json!(self.percent(50));
            return;
        }
        let (operator, key, values) = if self.percent(50) {
            let count = self.pick(&[1, 2, 3]);
            let values = (0..count)
                .map(|_| self.words(4, &[CHARACTERS, CHARACTERS, &["*"], VARIABLES]).concat())
                .collect();
            (format!("String{}", self.pick(STRING_OPERATORS)), self.pick(STRING_KEYS), values)
        } else {
            let family = self.family();
            let key = if self.percent(20) { UNTYPED_KEY } else { family.key };
            let values = one_or_many(self.words(2, &[family.patterns, family.values]));
            (self.pick(family.operators).into(), key, values)
        };
        let qualifier = match self.pick(&["", "", "ForAnyValue:", "ForAllValues:"]) {
            // AWS KMS rejects these combinations as overly permissive.
            "ForAllValues:" if key.starts_with("kms:EncryptionContext:") || key == UNTYPED_KEY => {
                ""
            }
            qualifier => qualifier,
        };
        let suffix = self.pick(&["", "", "", "IfExists"]);
        let key = if self.percent(10) { key.to_uppercase() } else { key.into() };
        statement["Condition"][format!("{qualifier}{operator}{suffix}")][key] = values;
    }

    fn element(&mut self, name: &str) -> String {
        if self.percent(12) { format!("Not{name}") } else { name.into() }
    }

    pub fn statement(&mut self, attachment: Attachment, effect: &str) -> Json {
        let mut statement = json!({ "Effect": effect });
        if !matches!(attachment, Attachment::Caller(_)) {
            let names = if self.percent(8) {
                vec![self.pick(&["*", "everyone"])]
            } else {
                self.words(5, &[CALLERS, GRANTEES, &[OWNER, PARTNER, "owner"]])
            };
            statement[self.element("Principal")] = notation::principal_element(&names);
        }
        let presence = if attachment == Attachment::Key { 98 } else { 100 };
        if self.percent(presence) {
            statement[self.element("Action")] =
                one_or_many(self.words(3, &[ACTIONS, ACTION_PATTERNS, &["*"]]));
        }
        if attachment != Attachment::Trust && self.percent(presence) {
            statement[self.element("Resource")] =
                one_or_many(self.words(2, &[RESOURCE_PATTERNS, &["*"]]));
        }
        for _ in 0..self.pick(&[0, 0, 1, 1, 1, 2]) {
            self.add_condition(&mut statement);
        }
        statement
    }

    fn document(&mut self, attachment: Attachment) -> (Attachment, Json) {
        let most = if attachment == Attachment::Key { 6 } else { 3 };
        let statements = (0..self.rng.random_range(1..=most)).map(|_| {
            let effect = if self.percent(18) { "Deny" } else { "Allow" };
            self.statement(attachment, effect)
        });
        let mut document = json!({});
        document["Statement"] = statements.collect();
        if self.percent(92) {
            document["Version"] = json!(if self.percent(92) { "2012-10-17" } else { "2008-10-17" });
        }
        (attachment, document)
    }

    fn scope(&mut self, most_operations: usize) -> Scope {
        let operations = self.words(most_operations, &[OPERATIONS]).join(",");
        match self.pick(&["", "Equals", "Subset"]) {
            "" => notation::scope(&operations),
            kind => notation::scope(&format!("{operations} {kind} {}", self.pick(CONSTRAINTS))),
        }
    }

    pub fn permissions(&mut self) -> Permissions {
        use PolicySource::{Boundary, Identity, Session};
        let mut permissions = Permissions::default();
        if self.percent(80) {
            permissions.documents.push(self.document(Attachment::Key));
            for _ in 0..self.pick(&[0, 1, 4, 16]) {
                let mut grant = notation::grant(self.pick(GRANTEES), self.scope(6));
                if self.percent(10) {
                    grant.grantee_id = "deleted";
                }
                permissions.grants.push(grant);
            }
        } else if self.percent(50) {
            permissions.documents.push(self.document(Attachment::Trust));
        }
        for (role, share) in
            [(Session, 40), (Identity, 80), (Boundary, 40), (Identity, 40), (Session, 15)]
        {
            if self.percent(share) {
                permissions.documents.push(self.document(Attachment::Caller(role)));
            }
        }
        permissions
    }

    pub fn call(&mut self) -> Call {
        let mut context = vec![];
        for key in STRING_KEYS {
            let counts = if *key == "aws:username" { [0, 1, 1, 1, 1] } else { [0, 1, 1, 2, 3] };
            for _ in 0..self.pick(&counts) {
                context.push(ContextEntry::new(key, &self.words(3, &[CHARACTERS]).concat()));
            }
        }
        let untyped = (UNTYPED_KEY, self.family().values);
        for (key, values) in
            FAMILIES.iter().map(|family| (family.key, family.values)).chain([untyped])
        {
            if self.percent(80) {
                context.push(ContextEntry::new(key, self.pick(values)));
            }
        }
        let action = if self.percent(5) { "sts:AssumeRole" } else { self.pick(ACTIONS) };
        let pairs = if self.percent(15) { "" } else { self.pick(CONSTRAINTS) };
        Call {
            caller: notation::caller(self.pick(CALLERS)),
            is_recreated: self.percent(10),
            action: action.into(),
            resource: self.pick(RESOURCES).into(),
            context,
            encryption_context: notation::pairs(pairs),
            child: (action == "kms:CreateGrant").then(|| self.scope(2)),
        }
    }

    pub fn calls(&mut self, count: usize) -> Vec<Call> {
        (0..count).map(|_| self.call()).collect()
    }
}
