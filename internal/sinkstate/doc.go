// Package sinkstate describes what the log stores about sinks, beyond the windows of package sinkapi:
// registrations with their selectors, the options of queues, Iceberg tables, and completeness. It also
// has the interfaces through which Queen's own sink reads that state from the broker: Queues, LocalKV
// and Binder. In the other direction, the broker reads removed records from the lake through History.
// No stage needs this package.
package sinkstate
