// Package coterie is a client for Coterie: locks, semaphores, tickets, elections, job queues, schedules
// and tasks that keep working when a machine fails.
//
//	client, err := coterie.New(coterie.Config{})
//	…
//	defer client.Close()
//	lock, err := client.Lock(ctx, "invoices")
//	…
//	defer lock.Release()
//	err = writeInvoices(lock.Context(), lock.Token())
//
// # Grants can be lost
//
// A lock, units of a semaphore and a ticket are a [Grant] of a [Session], which the client renews
// in the background. If it cannot, or if an operator revokes the grant, the context of the grant is
// cancelled with a cause that matches [ErrLost]. That happens a tenth of the TTL or more before
// another client can get the grant. Do the work under that context, and send the fencing token with
// each write: no clock can stop a write that is already on its way.
//
// # Other operations
//
// [Call] sends any operation of the package [coterie/api].
//
// # Errors
//
// A failed request returns an [*Error], which says whether the request may have taken effect. Test
// for a code with errors.Is(err, api.ErrLockHeld).
//
// All types are safe for concurrent use.
package coterie
