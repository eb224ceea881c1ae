// Package service is the layer between a node's listeners and its broker. It decides what a request
// may do and how much it may use, and it stores and reads records. broker/api (HTTP) and
// broker/kafka authenticate their clients, parse requests and write responses. They share one
// Service, so a tenant has the same limits whichever protocol it speaks.
//
// Each request is one Call:
//
//	call, err := svc.Begin(ctx, client, service.Request{Size: size, Stores: true})
//	if err != nil {
//		return service.AsError(err) // for example, the tenant is over its requests per second
//	}
//	defer call.End()
//	body, err := call.ReadBody(conn, size)
//	... // call.AdmitBody, then parse body into a Push
//	outcomes, err := call.Push(p)
//
// A Call enforces four kinds of limits:
//
//   - Access (access.go). A Client has a tenant and access levels. A Call works only on that
//     tenant's data.
//   - Quotas (quota.go) limit a tenant's requests per second, bytes per second and stored bytes.
//     They do not apply to an operator.
//   - Memory budgets (budget.go) limit what all requests together hold for bodies, for responses,
//     and while they wait. They are needed because a slow client keeps that data in memory.
//   - The limits on the number of queues and partitions (creation_limiter.go), and whether a request
//     may create a queue by using it (auto_create.go).
//
// The protocols differ in how they carry records, so some steps have two forms. An HTTP body may
// have an unknown size and is compressed as a whole: ReadBody, DecompressBody and AdmitBody. A
// Kafka request is a frame of known size with compressed batches: ReadFrame and DecompressBatch.
// HTTP streams the response to a fetch (OpenFetch), while Kafka holds it in memory (Fetch). Below
// these methods, both protocols run the same code (push.go, fetch.go).
//
// AsError turns any error of this package into an Error, whose Code says nothing about a protocol
// (codes.go). Payloads are never decoded. The package makes no decisions about queues, KV entries
// or offsets: broker/state makes these decisions when a command is applied.
//
// This package is not a supported API (docs/stages.md), and may change in any release.
package service
