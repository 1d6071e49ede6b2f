"""Formats the parity table as docs/reference/parity.md. `keyward parity` prints the page, so it must read well as plain text."""
import collections
import textwrap

from . import actions, conditions

STATUSES = ["implemented", "refused", "cannot occur"]
KINDS = {"operation": "operations", "member": "input members", "error": "declared errors", "value": "enum values"}
PAGE = """\
# Parity with AWS KMS

Keyward implements {implemented} of the {total} operations of AWS KMS (API model 2014-11-01).
It also has {action_count} [actions of IAM and STS](#actions-of-iam-and-sts). The last sections list the
[resources](#resources) and [condition keys](#condition-keys) that policies see.

{summary}

* **Implemented**: the named test shows the effect, over AWS's protocol and over gRPC. For example,
  `keys.description` is `test_description` in `tests/clients/parity/test_keys.py`. (The gRPC API has
  no member ResourceOwners.) A test in a Rust file is a unit test, and uses neither protocol.
* **Refused**: the request fails with the named error. The gRPC API returns the same error, or does
  not have the member.
* **Cannot occur**: Keyward never returns the error or value, for the given reason.
  KMSInternal is an exception: any operation can return it because of a bug, a damaged access key,
  or a lack of locked memory.

`make parity` generates this page from calls to running Regions. The tests follow AWS's
documentation; nobody has run them against AWS. Error names omit the suffix `Exception`.

## Differences in custom key stores

* A store of the type AWS_CLOUDHSM is any PKCS#11 token that an operator has registered under a
  cluster id ([custom key stores](../operate/key-stores.md)). KeyStorePassword is the PIN of the token's user.
  TrustAnchorCertificate is required only if the registration has one.
* Such a store can also have RSA and ECDSA keys that sign. GetPublicKey works while they are
  Unavailable; Sign and Verify do not.
* A wrong PIN is tried once. Connecting fails without a new attempt until UpdateCustomKeyStore
  gives a password.
* XksProxyUriEndpoint can have a port. It can be a private address, but only one that the operators
  allow. Keyward has no VPC endpoint services.
* DescribeCustomKeyStores has one more member, ConnectionErrorMessage. It explains a failed
  connection, and why a connected store does not work. AWS's SDKs drop it; `keyward key-store
  show` prints it.

## Operations and their input members

{members}

## Declared errors

{errors}

## Enum values

{values}

## Actions of IAM and STS

The named test calls the action over AWS's protocol and over gRPC, and checks each response against
botocore's model. (Only AWS's protocol has AssumeRoleWithWebIdentity.)
The tests do not cause every error that an action declares. Keyward has no other
actions of IAM or STS. [Differences from AWS](differences-from-aws.md) lists what else differs.

{actions}

The actions of `iam.absent_objects` return an empty list or NoSuchEntity, because Keyward has no
such objects. Terraform calls them before it deletes a user or a role.

Each action has all parameters of AWS, except these. Keyward refuses them with ValidationError.

{parameters}

## Resources

Each action is authorized on these types of resource. The named test shows that a Deny on the
resource denies the call, and that an Allow on it is necessary and enough.

{resources}

* CreateKey and ReplicateKey with tags need kms:TagResource on `arn:aws:kms:REGION:ACCOUNT:key/*`.
  ReplicateKey needs it, and kms:CreateKey, in the replica's Region.
* UpdateAlias needs both keys, and UpdatePrimaryRegion both the primary key and the replica.
* A path is an ARN such as `arn:aws:iam::ACCOUNT:user/`, followed by the request's PathPrefix.
* For the type none, a policy needs `"Resource": "*"`.

## Condition keys

These are all keys that AWS documents for the actions above, and its global keys. NAME is the name of
a tag or of a pair in the encryption context. The named test shows the value of the key, and that
other actions or callers do not have it. A key of an optional parameter without a default is absent if
the parameter is.

### Keys of actions

{action_keys}

AWS's reference omits kms:CallerAccount and kms:ViaService for ListRetirableGrants, kms:ViaService for
GenerateRandom and for custom key stores, and sts:ExternalId and sts:RoleSessionName for TagSession.
Keyward supplies them.

### Keys of callers

A user's session has the keys of a user, and also aws:MultiFactorAuthPresent and aws:TokenIssueTime.
So has a service that acts for a session. A service that acts as itself has no account, and so no
kms:CallerAccount.

{caller_keys}

### Absent keys

No request has these keys, as at AWS for such a caller. `keyward policy lint` warns about each.

{absent_keys}
"""


def bullet(text, indent=""):
    return textwrap.fill(text, 100, initial_indent=f"{indent}* ", subsequent_indent=f"{indent}  ",
                         break_on_hyphens=False)


def describe(result):
    if result.status == "implemented":
        return f"`{result.detail}`"
    return f"**{result.status}**{' with' if result.status == 'refused' else '.'} {result.detail}"


def grouped(entries, everything=None):
    """Formats (heading, name, result) entries. Names with the same result share a line."""
    groups = collections.defaultdict(lambda: collections.defaultdict(list))
    for heading, name, result in entries:
        groups[heading][result].append(name)
    lines = []
    for heading, results in sorted(groups.items()):
        lines.append(bullet(heading))
        for result, names in sorted(results.items(), key=lambda item: STATUSES.index(item[0].status)):
            is_all = everything and len(results) == 1 and len(names) > 5
            text = everything.format(len(names)) if is_all else ", ".join(names)
            lines.append(bullet(f"{text}: {describe(result)}", "  "))
    return "\n".join(lines)


def summary(counts):
    lines = [["", *STATUSES], ["-" * 15, *["-" * 11 + ":"] * len(STATUSES)]]
    lines += [[title, *(counts[kind, status] for status in STATUSES)] for kind, title in KINDS.items()]
    return "\n".join(f"| {title:15} |" + "".join(f" {cell:>12} |" for cell in cells) for title, *cells in lines)


def resources(table):
    return grouped((row.name, row.parent, result) for row, result in table.items() if row.kind == "resource")


def holders(names):
    """Names the actions or callers that have a key. All actions on a type of resource count as one."""
    groups = {"every action of KMS": conditions.ALL_KMS, "every caller": conditions.CALLERS}
    groups |= {f"every action on a {name}": conditions.RESOURCES[name] for name in ["key", "user", "role", "policy"]}
    titles = []
    for title, group in groups.items():
        if set(group) <= set(names):
            titles, names = [*titles, title], [name for name in names if name not in group]
    return ", ".join(titles + sorted(names, key=str.lower))


def supplied_keys(table, keys):
    """Formats keys with their holders. Keys with the same holders and tests share an entry."""
    entries = collections.defaultdict(list)
    for key in sorted(keys, key=str.lower):
        tests = sorted({describe(table["key", key, holder]) for holder in keys[key]})
        entries[f"{holders(keys[key])}: {', '.join(tests)}"].append(key)
    return "\n".join(f"{bullet(', '.join(names))}\n{bullet(text, '  ')}" for text, names in entries.items())


def absent_keys(table):
    entries = collections.defaultdict(list)
    for key, reason in conditions.ABSENT_KEYS.items():
        entries[f"{reason} {describe(table['key', key, ''])}"].append(key)
    return "\n".join(f"{bullet(', '.join(names))}\n{bullet(text, '  ')}" for text, names in entries.items())


def render(table):
    counts = collections.Counter((row.kind, result.status) for row, result in table.items())
    operations = {row.parent: result for row, result in table.items() if row.kind == "operation"}

    def entries(kind):
        return [(row.parent, row.name, result) for row, result in table.items() if row.kind == kind]

    def service(action):
        return actions.ACTIONS[action].service.upper() + (", not in AWS" if action in actions.NOT_IN_AWS else "")

    return PAGE.format(
        action_count=counts["action", "implemented"],
        actions=grouped((service(action), action, result) for action, _, result in entries("action")),
        parameters="\n".join(bullet(f"{action}: {', '.join(names)}") for action in sorted(actions.ACTIONS)
                             if (names := actions.unsupported(action))),
        resources=resources(table),
        action_keys=supplied_keys(table, conditions.ACTION_KEYS),
        caller_keys=supplied_keys(table, conditions.CALLER_KEYS),
        absent_keys=absent_keys(table),
        implemented=counts["operation", "implemented"],
        total=len(operations),
        summary=summary(counts),
        members=grouped(entries("member")),
        errors=grouped([(error, operation, result) for operation, error, result in entries("error")],
                       everything="all {} operations that declare it"),
        values=grouped(entries("value")))
