//go:build tools

// Package queen only keeps a requirement in go.mod.
//
// A dependency of pebble requires a genproto from before that module was split. Without a newer one, `go mod
// tidy` fails with an ambiguous import in every module that uses Queen.
package queen

import _ "google.golang.org/genproto/protobuf/field_mask"
