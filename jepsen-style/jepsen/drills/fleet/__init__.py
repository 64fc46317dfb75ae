"""The real applications of the long run: a Django site, an app with schedules, and workers in Go and TypeScript.

`operation` runs them and causes their faults. Their jobs (`jobs`) write to a file outside of Coterie, which `ledger` checks.
The other workers are `clients/go/internal/fleet` and `clients/typescript/test/fleet.ts`.
"""
