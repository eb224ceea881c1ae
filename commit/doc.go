// Package commit makes the sink write each record to the bucket exactly once.
//
// The sink uploads a queue one window at a time. The broker and the bucket share no transaction, so
// a node can crash after an upload and before it has recorded the upload. Another node then takes
// over, while the first node may only be paused and still has requests in flight. The solution is
// to make a repeated upload harmless: every attempt writes the same bytes under the same keys.
//
// Four entries for each queue, in the broker's KV store, achieve that:
//
//   - The sink lease names the process that may mirror the queue.
//   - The start entry says where the first window begins.
//   - The intent fixes the bounds, format and keys of the next window before any object exists. A
//     node that finds an open intent writes that same window again. That is called a redo.
//   - The commit pointer names the last window that is completely in the bucket.
//
// A program uses the package in this order, as examples/csv does:
//
//	Open             become the owner of the queue (Lease.Acquire), find out where to
//	                 continue and whether a redo is due (Ledger.Recover), and check that
//	                 the lake has no window that the broker does not know (LakeGuard)
//	IntentStage      write the intent, and list the window's records
//	                 (other packages sort, encode and upload the records)
//	CommitStage      write the commit pointer
//
// Invariants:
//
//   - A process that has lost the lease cannot write. Each write of the other three entries is an
//     atomic batch that also rewrites the lease, on the condition that nobody else has changed
//     either entry. The operation on the lease is called the fence.
//   - The outcome of a write is never guessed. After a lost response or a failed condition, the
//     Ledger reads all four entries back through the log.
//   - At most one intent is open. The intent of window 8 waits for the commit of window 7.
//   - A window is listed only while its intent is open. The open intent keeps retention from
//     removing the window's records, so a redo lists the same records.
//
// Three shortcuts look safe, and are not:
//
//   - Trusting the index of a batch's failed operation. The store may check the commit pointer
//     before the lease, so a process that has lost the lease would see only an outdated pointer.
//   - Treating an unknown outcome as a failure. The write may have been applied, and a process
//     that did not recognize its own write of the lease would fence itself.
//   - Continuing after the lease has expired. Another owner may have acquired the lease, committed
//     and released the lease. So the process acquires the lease again, and recovers the Ledger.
//
// Each file in testdata/transcripts covers one fault, and shows every batch and every PUT.
//
// Presence entries are separate from this protocol. They record which nodes are alive, so that the
// sink can distribute the queues.
package commit
