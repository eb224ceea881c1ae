package tabletest

import (
	"encoding/json"
	"fmt"
	"path"
	"strings"
)

// CurrentFiles returns the keys of the data files that a reader of a table gets through version-hint.text.
func CurrentFiles(b Bucket, table string) (keys []string, _ error) {
	for _, key := range b.Keys() {
		if !strings.HasSuffix(key, "/"+table+"/metadata/version-hint.text") {
			continue
		}

		hint, _ := b.Object(key)
		text, _ := b.Object(fmt.Sprintf("%s/v%s.metadata.json", path.Dir(key), hint))
		var m struct{ Snapshots []snapshot }
		if err := json.Unmarshal(text, &m); err != nil {
			return nil, err
		}

		c := checker{bucket: b, entries: map[string][]entry{}}
		live, _, err := c.readEntries(m.Snapshots[len(m.Snapshots)-1].List)
		for _, e := range live {
			keys = append(keys, keyOf(e.File.Path))
		}
		return keys, err
	}
	return nil, fmt.Errorf("the bucket has no table %s", table)
}
