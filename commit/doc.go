// Package commit commits windows, one after another. It has the lease of a queue, the fence that
// guards every write, the intent that fixes a window before anything is uploaded, and the pointer
// that moves when all of the window is in the bucket.
//
//	acquire lease -> Adopt (start row, position, open intent)
//	                 Begin:  [fence, intent] -> crash after_intent -> wait until applied here -> list -> sort -> Job
//	                         ... encode, upload (crash mid_upload, after_upload) ...
//	                 Finish: crash before_commit -> [fence, pointer] -> crash after_commit
//
// Invariants (contract S3 to S6, B1, B2):
//
//   - Every write of start row, intent or pointer is one batch of two required operations: the
//     lease row rewritten at the version this node wrote last, and the target row at the version it
//     saw last.
//   - An unclear answer, or a lost precondition, decides nothing by itself. All rows are then read
//     through the log, and they decide: the lease is ours and the target is unchanged (write
//     again); the lease is ours and the target is what we wanted to write (it had landed); another
//     holder (fenced); no holder (the lease expired: start again from the rows).
//   - One intent is open at a time. Begin of window k+1 waits for Finish of window k.
//   - A window is listed after its intent, from a view in which that intent is the open one,
//     whether it is written for the first time or redone.
//
// presence.go has the row that says that a node is there. Package sink distributes the queues by
// these rows.
//
// The client of the bucket is in package upload, the rules that cut windows are in package window,
// and package sink decides which node runs which queue. Read ledger.go first, then begin.go and
// finish.go.
package commit
