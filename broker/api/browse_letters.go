package api

import (
	"math"
	"slices"
	"time"

	"queen/broker/protocol"
	"queen/broker/state/consume"
)

// browseLetterPages limits the dead letters that the message browser reads for a page to about 20,000.
const browseLetterPages = 40

// addDeadLetters adds the dead letters of the page's messages. No index finds a dead letter by its offset, so it
// reads those that are newer than the oldest message. It waits for turns, so the caller must not hold one.
func (b *browser) addDeadLetters() error {
	if len(b.shown) == 0 {
		return nil
	}

	oldest := min(b.shown[0].ts, b.shown[len(b.shown)-1].ts)
	filter := letterFilter{from: oldest.Add(-time.Second), before: math.MaxInt64} // a push may be ahead of the clock

	failed := map[int]map[string]bool{} // the groups, by the index of the message
	pages := 0
	err := b.request.server.scanLetters(b.request, b.config.ID, filter, func(page []consume.Letter) error {
		for _, l := range page {
			isOf := func(c browseCursor) bool { return c.partition == l.Partition && c.offset == l.Offset }
			i := slices.IndexFunc(b.shown, isOf)
			if i < 0 {
				continue
			}

			if failed[i] == nil {
				failed[i] = map[string]bool{}
			}
			failed[i][l.Group] = true
			if m := &b.resp.Messages[i]; len(m.DeadLetters) < shownGroups {
				letter := protocol.BrowsedLetter{ID: formatLetterID(l.ID), Group: protocol.Text(l.Group)}
				m.DeadLetters = append(m.DeadLetters, letter)
			}
		}

		pages++
		if pages == browseLetterPages {
			b.resp.DeadLettersPartial = true
			return errStopReading
		}
		return nil
	})
	if err != nil {
		return err
	}

	for i, groups := range failed {
		p, err := b.request.server.snapshotPartition(b.request, b.shown[i].partition)
		if err != nil {
			return err
		}
		if p != nil {
			p.addKafkaGroups(b.kafka)
			nameGroups(&b.resp.Messages[i], p, groups)
		}
	}
	return nil
}
