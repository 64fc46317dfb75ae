"""The findings that files already had when a linter was introduced.

Do not add a new finding here. Fix it, or explain it in the code with `//lint:ignore` (staticcheck) or
`// oxlint-disable-next-line`. After you fix the last finding of a rule in a file, delete its entry.
"""

from __future__ import annotations

GO_MODULES = {
    # It compiles only with a generated client, which tests/integration/recipes/test_go.py adds.
    "docs/recipes/go",
}
"""The modules that only gofmt checks."""

RULES = {
    "clients/typescript/src/api.ts": {"no-empty-object-type", "no-redundant-type-constituents"},
    "clients/typescript/src/operations.ts": {"no-base-to-string"},
    "clients/typescript/src/platform/resolver.ts": {"no-misused-promises"},
    "clients/typescript/src/rpc/channel.ts": {"unbound-method"},
    "clients/typescript/src/rpc/http.ts": {"unbound-method"},
    "clients/typescript/src/rpc/link.ts": {"unbound-method"},
    "clients/typescript/src/services/service.ts": {"no-useless-assignment"},
    "clients/typescript/src/session.ts": {"no-useless-default-assignment", "unbound-method"},
    "clients/typescript/test/cluster.test.ts": {
        "no-base-to-string",
        "no-control-regex",
        "no-explicit-any",
        "restrict-template-expressions",
    },
    "clients/typescript/test/driver.ts": {
        "no-explicit-any",
        "no-meaningless-void-operator",
        "unbound-method",
    },
    "clients/typescript/test/unit.test.ts": {
        "no-explicit-any",
        "no-misused-promises",
        "no-misused-spread",
        "unbound-method",
    },
    "cluster/coterie/dashboard/app.js": {"no-base-to-string", "no-floating-promises"},
    "cluster/coterie/dashboard/chart.js": {"unbound-method"},
    "cluster/coterie/dashboard/search.js": {"no-floating-promises"},
    "jepsen-style/jepsen/reports/report.js": {"no-floating-promises"},
    "tests/foreign/goyaad/main.go": {"ST1005"},
    "tests/integration/clients/node_tools/commonjs/main.ts": {"no-eval"},
    "tests/integration/recipes/generated/contend.cjs": {"no-floating-promises"},
}
"""For each file, the rules of staticcheck or Oxlint that it may break."""
