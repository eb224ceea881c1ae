package roster

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"queen/broker/command"
)

var errTooLarge = fmt.Errorf("a roster may contain %d queues, %d values and %d MiB: give fewer queues a history",
	maxQueues, maxValues, maxBytes>>20)

// packer adds entries to a roster, and keeps the roster within its limits.
//
// Any consumer can commit offsets for thousands of groups. If that stopped the roster, a queue that
// is created later would not survive the loss of all disks. So the packer leaves out the groups of
// one queue after another, the largest first, until the roster fits. It does so while entries are
// added, which also bounds its memory. If the roster is too large even without groups, the packer
// leaves out protections.
type packer struct {
	roster *roster

	total     size // of the entries
	reducible map[string]reduction
	protected []command.ProtectedName // those in the roster, the most important first
}

// reduction is what leaving out the groups of a queue would do.
type reduction struct {
	text  []byte // the entry without its groups
	saved size
}

func newPacker(r *roster) *packer {
	return &packer{roster: r, reducible: map[string]reduction{}}
}

// add adds the entry of a queue. lacksGroups means that its groups are left out already.
func (p *packer) add(queue string, e entry, lacksGroups bool) error {
	if lacksGroups {
		p.roster.WithoutGroups = append(p.roster.WithoutGroups, queue)
	}

	text, err := json.Marshal(e)
	if err != nil {
		return err
	}
	whole := p.setText(queue, text)

	if len(e.Groups) > 0 {
		e.Groups = nil
		if text, err = json.Marshal(e); err != nil {
			return err
		}
		p.reducible[queue] = reduction{text: text, saved: whole.minus(measure(text))}
	}
	return p.shrink(size{})
}

// setText adds an entry that is encoded already, and returns its size.
func (p *packer) setText(queue string, text []byte) size {
	s := measure(text)
	p.roster.Queues[queue] = text
	p.total = p.total.plus(s)
	return s
}

// setProtected adds the protections of names, which are ordered by importance.
func (p *packer) setProtected(names []command.ProtectedName) {
	if len(names) == 0 {
		return
	}
	p.protected = names
	p.roster.Protections = protections{}
	for _, name := range names {
		p.roster.Protections[name.Hash] = name.Protections
	}
	for len(p.protected) > maxProtected {
		p.omitLastProtected()
	}
}

// omitLastProtected leaves out the least important name, and returns the size that this saves.
func (p *packer) omitLastProtected() size {
	last := p.protected[len(p.protected)-1]
	p.protected = p.protected[:len(p.protected)-1]
	delete(p.roster.Protections, last.Hash)
	p.roster.OmittedProtections++
	return measure(append(appendProtected(nil, last.Hash, last.Protections), ','))
}

// shrink leaves out groups until the entries fit, together with the given rest of the roster.
func (p *packer) shrink(rest size) error {
	for !p.total.plus(rest).fits() {
		if len(p.reducible) == 0 {
			return errTooLarge
		}

		saved := func(queue string) int { return p.reducible[queue].saved.bytes }
		if p.total.plus(rest).values > maxValues {
			saved = func(queue string) int { return p.reducible[queue].saved.values }
		}
		largest := slices.MaxFunc(slices.Collect(maps.Keys(p.reducible)), func(a, b string) int {
			return cmp.Or(cmp.Compare(saved(a), saved(b)), cmp.Compare(a, b)) // all nodes make the same choice
		})

		p.roster.Queues[largest] = p.reducible[largest].text
		p.roster.WithoutGroups = append(p.roster.WithoutGroups, largest)
		p.total = p.total.minus(p.reducible[largest].saved)
		delete(p.reducible, largest)
	}
	return nil
}

// finish makes room for the rest of the roster, whose fields must all be set. That rest grows with
// each queue that loses its groups, so it is measured again.
func (p *packer) finish() error {
	if len(p.roster.Queues) > maxQueues {
		return errTooLarge
	}
	for {
		slices.Sort(p.roster.WithoutGroups)
		text, err := json.Marshal(p.roster)
		if err != nil {
			return err
		}
		whole := measure(text)
		if whole.fits() {
			return nil
		}

		rest := whole.minus(p.total)
		if err := p.shrink(rest); err != nil && len(p.protected) == 0 {
			return err
		}
		for len(p.protected) > 0 && !p.total.plus(rest).fits() {
			rest = rest.minus(p.omitLastProtected())
		}
	}
}
