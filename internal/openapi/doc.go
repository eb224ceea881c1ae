// Package openapi keeps docs/reference/openapi.yaml in step with the code. It has only tests.
//
// The operations in that file are written by hand, and are checked against the route tables.
// Schemas of bodies that have no Go type are written by hand too. A schema with a name like
// protocol.HealthResponse is generated from that Go type and its comments. To add such a schema, refer
// to its name and run `make generate`.
//
// test/openapi checks the responses of a running broker against the file.
package openapi
