package brokerhttp

import (
	"encoding/json"
	"fmt"
)

// DecodeObject decodes the fields of the next object into their targets, and skips fields that
// have no target. A target is a pointer, or a function that reads one element of an array.
func DecodeObject(d *json.Decoder, targets map[string]any) error {
	return decodeEach(d, '{', func() error {
		token, err := d.Token()
		if err != nil {
			return err
		}

		name, _ := token.(string)
		switch target := targets[name].(type) {
		case nil:
			return d.Decode(new(json.RawMessage))
		case func() error:
			return decodeEach(d, '[', target)
		default:
			return d.Decode(target)
		}
	})
}

// decodeEach calls read for each field or element of the next object or array.
func decodeEach(d *json.Decoder, opening json.Delim, read func() error) error {
	token, err := d.Token()
	if err != nil {
		return err
	}
	if token != opening {
		return fmt.Errorf("found %v, expected %v", token, opening)
	}

	for d.More() {
		if err := read(); err != nil {
			return err
		}
	}
	_, err = d.Token() // the decoder checks that this is the closing bracket
	return err
}
