package consume

// An operator may give up appends that no node can read (retention.GivenUp). That command changes no
// cursor, because a thousand groups may have cursors in ten thousand such appends. Instead:
//   - A claim ends before a given-up record.
//   - A pop that finds its cursor on a given-up record moves the cursor on, and counts the messages
//     as missed. A cursor that is leased or delayed is therefore moved once that has ended.
//   - A given-up message that is still leased can be acked, but gets no dead letter.

// skipGivenUp moves s past the given-up records at its position, and counts them as missed.
func (g *Group) skipGivenUp(tx Tx, s *cursorState, p Partition) error {
	givenUp := g.queue.source.GivenUp()
	var missed int64
	for s.head != 0 && givenUp.Has(p.ID, s.next) {
		end := givenUp.Next(p.ID, s.next).End
		missed += end - s.next
		s.attempts = 0
		if err := g.locate(tx, s, p, s.head, end); err != nil {
			return err
		}
	}

	if missed == 0 || (g.Conflation && s.head != 0) { // with conflation, a newer message replaces them
		return nil
	}
	if g.Conflation {
		missed = 1
	}
	return g.addMissed(tx, missed)
}

// excludeUnavailable changes a claim so that it has no record that is given up, or addressed to
// another group. first is the offset of the cursor, whose record is neither.
func (g *Group) excludeUnavailable(tx Tx, claim *Claim, first int64) error {
	givenUp := g.queue.source.GivenUp()
	for {
		if err := g.excludeOthers(tx, claim, first); err != nil {
			return err
		}
		gap := givenUp.Next(claim.Partition.ID, claim.From)
		claim.End = min(claim.End, gap.Base)
		if claim.From < gap.Base {
			return nil
		}
		// Only with conflation: the newest message is given up, so look for the one before.
	}
}
