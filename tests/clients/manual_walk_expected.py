"""The commands of the manual that do not simply succeed in a walk. Any other command must.

Each pattern is a regular expression that a part of a command matches, as the manual has it.
"""

import re

from manual_walk_sources import DOCS

RISK_FLAGS = re.findall(r"\| `(--[a-z-]+)` \|$", (DOCS / "govern/risks.md").read_text(), re.MULTILINE)
# Why a command is not run, and its patterns.
NOT_RUN = {
    "it has the flag of a risk": [rf" ({'|'.join(RISK_FLAGS)})( |$)"],
    "it needs other machines, as in test_deploy_setup_page.py and test_deploy_kubelet.py": [
        r"\b(ssh|scp|kubectl|helm) ",
        r"^mv \$new/keys",
        r"setup install |--kit ",
        r"cluster (add|join) ",
    ],
    "it installs or administers a machine": [
        r"^(sudo|apt-get|make|cargo|docker|skopeo|pip|python3 -m venv|chown|systemctl|journalctl|haproxy) ",
        r"/etc/(haproxy|systemd)|&& systemctl|^export PATH",
    ],
    "it is a setting of a node or a job, and not for the operator's shell": [
        r"^(KEYWARD|AWS)_\w+=\S+$",
        r"^export KEYWARD_(NODE|TLS|ROOT)_",
    ],
    "it is for development Regions": [r"keyward dev |keyward drill (run|app|verify)| DIR/"],
    "it runs until it is stopped": [
        r"^keyward (server|ui|kubernetes-plugin|tang serve|audit tail)\b|^keyward-s3 ",
        r"backup run .*--(follow|every)",
    ],
    "it loads the machine for many seconds": [r"^keyward bench"],
    "it calls a third party's server": [
        r"oidc-provider create (?!.*--keys-file)|kmip import|root add 2 aws-kms|^curl .*https:",
        r"--xks-|key-store \w+ vault",
    ],
    "it only reads files that AWS has exported": [r"quota fit event_history"],
    "it needs a TPM": [r"root add 2 tpm"],
    "its input comes from a command with the flag of a risk": [r"break-glass open shares/"],
    "it prompts for a PIN": [r"key-store create \w+ --hsm \S+$|--pin$"],
}
# The pages and the groups of commands of which nothing is run, for the reasons above.
WITHOUT_WALK = ["operate/balancer.md", "dev", "ui", "kubernetes-plugin", "server", "bench", "keyward-s3"]
# A pattern, and the words with which such a command fails. Here the name of its walk and a colon precede the command.
REFUSED = {
    r"# fails$": r"\w+Exception",
    # Guards, which the state of a walk's Region calls for.
    r"cluster init": "this machine has a node",
    r"cluster readdress \d": "the Region has its majority",
    r"setup kits .*--replace kms-": "so it is not lost",
    r"region promote --lost \S+$": "KMSInvalidStateException: .* is alive",
    r"root remove": "KMSInvalidStateException: .* is the last root",
    r"root rotate": "KMSInvalidStateException: this node has 2 roots of the kind peers",
    r"role assume arn:": "AccessDeniedException",
    r"fault add": "UnsupportedOperationException: this node allows no fault rules",
    # These end a state that the Region is not in.
    r"risk accept|region (reconcile|confirm-deletions)": "NotFoundException",
    r"region dismiss-conflicts": "ValidationException: the last conflict has the number 0",
    r"key reopen": "is not closed",
    r"key update-primary .* eu-west-1": "UnsupportedOperationException",
    r"kmip restore": "KMSInvalidStateException: .* is not destroyed",
    r"root unlock .*--node": "KMSInvalidStateException: .* is not locked",
    r"root (take|submit)-share": "KMSInvalidStateException: .* is not a Shamir root",
    # Checks with findings.
    r"policy lint( --key-id|$)": "administrator-can-use",
    r"policy simulate .* sts:": "the call would be denied",
    r"secrets replace|^secrets: .* secrets status": "the replacement of secrets is incomplete",
    # These are for roots of other kinds than `peers`.
    r"(backup|snapshot) restore (?!.*--recovery-key)": "no root could be opened",
}
# These commands answer a theft, and leave risks that `cluster status --check` must report. No other command may leave one.
# `secrets replace` fails until the Region has a new recovery key, so a walk sets one before it restores.
LEAVES_RISKS = r"secrets replace|cluster remove \d+$"


def why_not_run(statement: str) -> str | None:
    return next((why for why, patterns in NOT_RUN.items() if any(re.search(it, statement) for it in patterns)), None)


def refusal(walk: str, statement: str) -> str | None:
    return next((words for pattern, words in REFUSED.items() if re.search(pattern, f"{walk}: {statement}")), None)
