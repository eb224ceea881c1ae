package consume

import (
	"cmp"
	"math"
)

// A pop is limited by bytes as well as by messages. The pop has to decide before it leases
// anything, and cannot read the messages at that point. So it estimates their size from the header
// of each append (the records of one push to one partition). The header has a weight, which is the
// size of the records plus 64 bytes for each record (record.Weight).
//
// In the append that reaches the limit, the pop assumes that all messages have the average weight.
// It takes just enough messages to reach the limit, and at least one. For example, with 250 KB left
// and an append of 10 messages that weighs 1,000 KB, the pop takes 3 messages.
//
// Every append that the pop touches counts in full, because an append is read in full and its
// messages may differ in size. Without its last append, a pop therefore always weighs less than
// Pop.MaxBytes.

// byteLimit returns how many bytes the pop may claim.
func (p *Pop) byteLimit() int64 { return cmp.Or(p.MaxBytes, math.MaxInt64) }

// limitBytes shortens a claim to *left bytes, and subtracts the weight of the claim's appends from
// *left. *left must be positive.
func (q *Queue) limitBytes(tx Tx, pop *Pop, claim *Claim, left *int64) error {
	if pop.MaxBytes == 0 {
		return nil
	}
	log, err := tx.Log(q.id)
	// Most pops need no lookup, because they stay within the limit even if every message weighs as
	// much as the heaviest append. MaxWeight can differ between nodes, so one node may skip a
	// lookup that another node makes. Both nodes still get the same claim.
	if err != nil || int64(pop.Batch)*int64(log.MaxWeight()) <= pop.MaxBytes {
		return err
	}

	for h, err := range log.Appends(claim.Partition.ID, claim.TS, claim.From) {
		if err != nil {
			return err
		}

		weight := int64(h.Weight)
		if weight >= *left {
			messages := (*left*int64(h.Count) + weight - 1) / weight
			claim.End = min(claim.End, h.Base+int64(h.Count), max(h.Base, claim.From)+messages)
		}
		*left -= weight
		if h.Base+int64(h.Count) >= claim.End {
			break
		}
	}
	return nil
}
