"""What is timed. world.py explains how a command is written.

An axis's steps run in order, each at the usual size and then at ten times that. A `Row` is timed.
A string or a function only prepares the later rows.
"""

from collections.abc import Callable
from dataclasses import dataclass

from fixtures import (
    Action,
    ignore_rules,
    large_file,
    loaded_space,
    repeat,
    text_files,
    versions,
    watched_save,
    watched_write,
)
from processes import Usage
from world import World


@dataclass(frozen=True)
class Row:
    command: str
    note: str = ""
    # A shell script that does the same job with git.
    git: str = ""
    # Measures a command that does not end by itself.
    measure: Callable[[World], Usage] | None = None


Step = Row | str | Action


@dataclass(frozen=True)
class Axis:
    name: str
    size: int
    steps: list[Step]


COMMIT = "git add -A; git commit -qm next"
SPACE = "--space $space"

HUB_START: list[Step] = [
    Row("hub init --host $url --name work", git="git init -qb main"),
    lambda world: world.git("git init -qb main --bare ../remote; git remote add origin ../remote"),
]

HUB_SHARE: list[Step] = [
    Row("hub commit -m first", git="git commit -qm first --allow-empty; git tag first"),
    Row("hub sync", "first upload", git="git push -q origin main"),
    Row("hub invite > invite"),
    Row("b: hub clone $invite .", git="git clone -q --no-local ../remote ../clone"),
    "hub sync",
    Row("hub sync", "idle", git="git pull -q origin main"),
    Row("hub status", "clean", git="git status"),
]


def hub_edit(edit: Action, note: str, path: str) -> list[Step]:
    top = path.partition("/")[0]
    return [
        edit,
        Row("hub status", note, git="git status"),
        Row("hub diff", note, git="git diff"),
        Row("hub record", note, git=COMMIT),
        Row("hub sync", f"send {note}", git="git push -q origin main"),
        Row("b: hub sync", f"receive {note}", git="git -C ../clone pull -q"),
        Row("hub diff first", git="git diff first"),
        Row(f"hub cat {path}", git=f"git show HEAD:{path}"),
        Row("hub checkout first", git="git checkout -q first"),
        Row("hub checkout", git="git checkout -q main"),
        Row(f"hub restore {top} --at first", git=f"git restore -s first {top}; {COMMIT}"),
    ]


def hub_after_access_change(edit: Action) -> list[Step]:
    return [
        "hub member invite close $invite",
        "hub sync",
        "b: hub sync",
        edit,
        Row("hub sync", "send after a closed invite"),
        Row("b: hub sync", "receive after a closed invite"),
    ]


HUB_INSPECT: list[Step] = [
    Row("hub ls", git="git ls-tree -r HEAD"),
    Row("hub log", git="git log --name-status"),
    Row("hub log src/0/0.txt", git="git log src/0/0.txt"),
    Row("hub show first", git="git show --name-status first"),
    Row("hub ref mark head", git="git tag mark"),
    Row("hub publish mark"),
    Row("hub warnings"),
    Row("hub folders"),
    Row("hub member access"),
    Row("hub mkdir new"),
    Row("hub touch new/file"),
    Row("hub resolve new/file"),
    Row("hub watch", "one save, sender and receiver", measure=watched_save),
]

HUB_END: list[Step] = [Row("hub reid"), "hub sync", "b: hub sync", Row("hub prune --yes")]

FILES: list[Step] = [
    text_files("src"),
    *HUB_START,
    Row("hub record", "new", git=COMMIT),
    *HUB_SHARE,
    *hub_edit(text_files("src", one_in=10), "a tenth edited", "src/0/0.txt"),
    *HUB_INSPECT,
    *hub_after_access_change(text_files("src", one_in=10)),
    Row("b: hub exclude src"),
    Row("b: hub include src"),
    Row("hub mv src moved", git=f"git mv src moved; {COMMIT}"),
    Row("hub rm moved", git=f"git rm -qr moved; {COMMIT}"),
    Row("hub restore moved", git=f"git restore -s HEAD~ moved; {COMMIT}"),
    ignore_rules("*.log\n"),
    "hub record",
    text_files("logs", one_in=10, extension="log"),
    Row("hub status --ignored"),
    # The rules of a deleted file stay in force until `unignore`, so `record` fails.
    "rm .hubignore",
    "sh -c '! hub record'",
    Row("hub unignore --all", "a tenth ignored"),
    *HUB_END,
]

FILE_SIZE: list[Step] = [
    large_file,
    *HUB_START,
    Row("hub record", "new", git=COMMIT),
    *HUB_SHARE,
    *hub_edit(large_file, "doubled", "large"),
    *HUB_END,
    "c: member init --json > code=recoveryCode",
    "c: member found files",
    "c: member host use $url",
    Row("c: member file put $root/a/work/large --json > key=key"),
    lambda world: (world.root / "code").write_text(world.values["code"]),
    "d: member recover $url --passphrase-file $root/code",
    Row("d: member file get $key copy"),
    "mkdir $root/mirror",
    Row("c: member mirror add $root/mirror"),
    Row("c: member verify --all"),
    World.stop_host,
    Row("holdfast verify"),
]

HISTORY: list[Step] = [
    *HUB_START,
    versions,
    *HUB_SHARE,
    *hub_edit(text_files("src", one_in=10**9), "one edited", "src/0/0.txt"),
    *HUB_INSPECT,
    *hub_after_access_change(text_files("src", one_in=10**9)),
    *HUB_END,
]


def definition(name: str) -> str:
    return f"""'{{"name":"{name}","version":1,"schema":{{"type":"object"}}}}'"""


MEMBER_START: list[Step] = [
    "member init",
    "member found notes --json > space=id",
    "member host use $url",
]

# Device `b` has the same account as `a`, and `guest` has another.
MEMBER: list[Step] = [
    Row("member sync", "first"),
    Row("member sync", "idle"),
    Row(f"member sync {SPACE}", "idle"),
    Row("member recovery-code --json > code=recoveryCode"),
    lambda world: (world.root / "code").write_text(world.values["code"]),
    Row("b: member recover $url --passphrase-file $root/code"),
    Row("member spaces"),
    Row(f"member space {SPACE} > constitution"),
    Row(f"member card $root/reader {SPACE}"),
    Row(f"member list {SPACE}"),
    Row(f"member write app.note {{}} {SPACE} --json > key=key"),
    Row(f"member edit $key '{{\"a\":1}}' {SPACE}"),
    Row(f"member define {definition('app.new')} {SPACE}"),
    Row(f"member profile Name {SPACE}"),
    Row("member sync", "send a definition"),
    Row("b: member sync", "receive a definition"),
    Row("member sync --watch", "receive one write", measure=watched_write),
    "mkdir $root/mirror",
    Row("member mirror add $root/mirror"),
    Row("member mirror list"),
    Row("member verify --all"),
    Row("member mirror remove $root/mirror"),
    Row(f"member delete $key {SPACE}"),
    Row(f"member lost import $root/mirror {SPACE}"),
    Row(f"member lost list {SPACE}"),
    Row(f"member lost show --all {SPACE}"),
    Row(f"member lost restore --all {SPACE}"),
    Row(f"member lost dismiss --all {SPACE}"),
    Row(f"member lost acknowledge {SPACE}"),
    Row(f"member role define steward --grant / {SPACE}"),
    Row(f"member invite view {SPACE}"),
    Row(f"member invite open editor {SPACE} --json > invite=invite"),
    "member sync",
    Row("guest: member init --json > guest=account"),
    Row("guest: member join $invite --node $node"),
    Row("guest: member sync", "first, as a guest"),
    Row("member sync", "receive a join"),
    Row(f"member access {SPACE} --json > account=account"),
    Row(f"member invite close $invite {SPACE}"),
    Row("b: member sync", "receive a closed invite"),
    Row(f"member write app.note {{}} {SPACE}", "after a closed invite"),
    Row(f"member list {SPACE}", "after a closed invite"),
    Row(f"member role assign $guest steward {SPACE}"),
    Row(f"member role unassign $guest steward {SPACE}"),
    f"member role assign me steward {SPACE}",
    Row(f"member role leave steward {SPACE}"),
    f"b: member access {SPACE} --json > device=device",
    Row(f"member key revoke $device {SPACE}"),
    Row(f"member remove $guest {SPACE}"),
    Row("member sync", "idle, after a removal"),
    Row("member host status"),
]

PRIVATE_SPACE: list[Step] = [Row(f"member key change {SPACE}"), Row(f"member key share {SPACE}")]

MEMBER_END: list[Step] = [
    Row(f"member relays --none {SPACE}"),
    "holdfast key > keeper",
    Row(f"member keepers $keeper {SPACE}"),
    Row("member found next --succeeds $space --json > next=id"),
    Row(f"member succeed $next {SPACE}"),
    Row("member host keep-space $url --space $next"),
    Row("member passphrase --new-passphrase-file /dev/null"),
]

OPERATOR: list[Step] = [
    "admin subscriptions --json > subscription=id",
    *(Row(f"holdfast {words}") for words in ["--version", "doctor", "health", "key"]),
    *(Row(f"holdfast {words}") for words in ["config check", "admin-token", "carry list"]),
    *(Row(f"admin {words}") for words in ["subscriptions", "stalled", "limited", "usage", "top"]),
    *(Row(f"admin {words}") for words in ["cluster", "sweep", "sign-ups", "audit"]),
    Row("admin search $account"),
    Row("admin space $space"),
    Row("admin subscription $subscription"),
    Row("admin quota $subscription 100GB"),
    Row("admin allowances $subscription 100GB"),
    Row("admin paid-until $subscription 2099-01-01"),
    Row("admin ledger $subscription"),
    Row("admin suspend subscription:$subscription --reason test"),
    Row("admin suspended"),
    Row("admin resume subscription:$subscription"),
    Row("admin operator add second viewer"),
    Row("admin operator list"),
    Row("admin operator revoke second"),
    Row("admin export $subscription --to $root/subscription.tar"),
    Row("holdfast export $space --to $root/space.tar"),
    Row("holdfast explain --space $space"),
    Row("holdfast try"),
    Row("holdfast load --url $node --rate 100 --duration 1s"),
    lambda world: (world.root / "space.json").write_text(world.values["constitution"]),
    Row("holdfast carry add $root/space.json"),
    Row("holdfast carry remove $space"),
    Row("holdfast bucket check"),
    Row("holdfast bucket pause"),
    Row("holdfast bucket resume"),
    World.stop_host,
    Row("holdfast verify"),
    Row("holdfast import $root/subscription.tar --data $root/second-host"),
    Row("holdfast restore --all"),
    Row("holdfast bucket take-over"),
    Row("holdfast serve", "start", measure=lambda w: w.start_host("--hosting-approval true")),
    Row("admin allow $account"),
    Row("admin accounts"),
    Row("admin takedown $space --reason test --yes"),
    Row("admin deny $account --yes"),
    Row("admin erase $subscription --yes"),
]

RECORDS: list[Step] = [
    loaded_space,
    "member join $root/card",
    Row("member host use $url", "first download"),
    *MEMBER,
    *OPERATOR,
]

SPACES: list[Step] = [
    "member init",
    repeat("member found space-# --json > space=id"),
    Row("member host use $url", "first upload"),
    *MEMBER,
    *PRIVATE_SPACE,
    *OPERATOR,
]

COLLECTIONS: list[Step] = [
    *MEMBER_START,
    repeat("member write app.c# {}"),
    *MEMBER,
    *MEMBER_END,
    Row("member host move $url $url/"),
    Row("member host leave $url --force"),
]

MEMBERS: list[Step] = [
    *MEMBER_START,
    "member invite open editor --json > invite=invite",
    "member sync",
    repeat("m#: member join $invite", "m#: member sync"),
    *MEMBER,
    *PRIVATE_SPACE,
    "m0: member sync",
    Row("m0: member leave"),
    *MEMBER_END,
    Row(f"member step-down {SPACE} --force"),
]

AXES = [
    Axis("files", 2_000, FILES),
    Axis("megabytes", 10, FILE_SIZE),
    Axis("history", 100, HISTORY),
    Axis("records", 2_000, RECORDS),
    Axis("spaces", 10, SPACES),
    Axis("collections", 50, COLLECTIONS),
    Axis("members", 10, MEMBERS),
]

# The subcommands without a row, by reason.
NOT_TIMED = {
    "reads no data": [
        "hub completions",
        "hub manpages",
        "holdfast completions",
        "holdfast manpages",
    ],
    "needs Postgres": ["holdfast migrate"],
    "needs a second worker; `./bench cluster.handover` times it": ["holdfast admin drain"],
    "needs a mail server": [
        "holdfast member host remind",
        "holdfast admin reminder-addresses",
        "holdfast admin remove-address",
    ],
    "needs a host with prices, and adds one entry": ["holdfast admin credit"],
    "needs Stripe or a blockchain node": [
        "holdfast member host pay",
        "holdfast admin cancel-payment",
        "holdfast admin reconcile",
        "holdfast admin transfers",
        "holdfast admin assign-transfer",
        "holdfast admin dismiss-transfer",
        "holdfast admin rescan",
    ],
}
