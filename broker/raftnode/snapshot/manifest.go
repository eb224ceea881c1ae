package snapshot

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"strings"
)

// Names in a snapshot's directory.
const (
	manifestName = "SNAPSHOT"
	formatName   = "FORMAT"
	stateName    = "state"
	segmentsName = "segments"

	firstLine = "queen snapshot 10"
)

// Manifest is the content of the file SNAPSHOT.
type Manifest struct {
	ClusterID    [16]byte // stored as "seed"
	Applied      uint64   // raft index of the last entry that the state has applied
	Term         uint64   // term of that entry
	MembersIndex uint64   // raft index of the latest configuration entry, which lists the members
	Members      []byte   // data of that entry
	Files        []File   // in path order
}

// File is one file of a snapshot.
type File struct {
	Path        string // relative to the snapshot's directory, with slashes
	Length      int64  // in bytes; a segment file may have grown since the snapshot
	HasChecksum bool   // false if the file's format has its own checksums
	Checksum    uint32 // CRC32C of the whole file
}

func checksum(b []byte) uint32 { return crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli)) }

// Encode returns the manifest as text.
func (m *Manifest) Encode() []byte { return m.encode(firstLine) }

func (m *Manifest) encode(version string) []byte {
	var b bytes.Buffer
	fmt.Fprintf(&b, "%s\nseed %x\napplied %d\nterm %d\nmembers %d %x\n",
		version, m.ClusterID, m.Applied, m.Term, m.MembersIndex, m.Members)
	for _, f := range m.Files {
		sumField := "-"
		if f.HasChecksum {
			sumField = fmt.Sprintf("%08x", f.Checksum)
		}
		fmt.Fprintf(&b, "file %d %s %s\n", f.Length, sumField, f.Path)
	}
	return append(b.Bytes(), trailer(b.Bytes())...)
}

// trailer returns the last line of a manifest, which holds the checksum of the text before it.
func trailer(text []byte) string { return fmt.Sprintf("end %08x\n", checksum(text)) }

// Decode parses exactly what Encode writes, and rejects everything else. Versions 4 to 9 have the
// same layout: the number only keeps an older build from restoring entries that it would ignore.
func Decode(text []byte) (*Manifest, error) {
	version := firstLine
	switch line, _, found := bytes.Cut(text, []byte("\n")); {
	case !found, string(line) == firstLine:
	case string(line) == "queen snapshot 4", string(line) == "queen snapshot 5", string(line) == "queen snapshot 6",
		string(line) == "queen snapshot 7", string(line) == "queen snapshot 8", string(line) == "queen snapshot 9":
		version = string(line)
	case string(line) == "queen snapshot 1", string(line) == "queen snapshot 2", string(line) == "queen snapshot 3":
		return nil, fmt.Errorf("it was written by a development build (format %q), which this build cannot read: "+
			"use the build that wrote it", line)
	case bytes.HasPrefix(line, []byte("queen snapshot ")):
		return nil, fmt.Errorf("unsupported version %q, expected %q", line, firstLine)
	}

	body := bytes.TrimSuffix(text, []byte("\n"))
	last := bytes.LastIndexByte(body, '\n') + 1
	if string(text[last:]) != trailer(text[:last]) {
		return nil, errors.New("checksum mismatch, file is truncated or corrupt")
	}

	lines := strings.Split(strings.TrimSuffix(string(text[:last]), "\n"), "\n")
	const head = 5
	if len(lines) < head {
		return nil, errors.New("manifest has too few lines")
	}

	m := &Manifest{}
	var clusterID, members string
	for i, read := range []struct {
		format string
		into   []any
	}{
		{"seed %s", []any{&clusterID}},
		{"applied %d", []any{&m.Applied}},
		{"term %d", []any{&m.Term}},
		{"members %d %s", []any{&m.MembersIndex, &members}},
	} {
		if _, err := fmt.Sscanf(lines[i+1], read.format, read.into...); err != nil {
			return nil, fmt.Errorf("line %d, %q: %w", i+2, lines[i+1], err)
		}
	}

	if n, err := hex.Decode(m.ClusterID[:], []byte(clusterID[:min(len(clusterID), 32)])); err != nil ||
		n != len(m.ClusterID) {
		return nil, fmt.Errorf("invalid cluster ID %q", clusterID)
	}
	var err error
	if m.Members, err = hex.DecodeString(members); err != nil {
		return nil, fmt.Errorf("members %q: %w", members, err)
	}

	for i, line := range lines[head:] {
		f, err := parseFile(line)
		if err != nil {
			return nil, fmt.Errorf("line %d, %q: %w", head+i+1, line, err)
		}
		m.Files = append(m.Files, f)
	}

	if !bytes.Equal(m.encode(version), text) {
		return nil, errors.New("manifest is not in canonical form")
	}
	return m, nil
}

func parseFile(line string) (f File, err error) {
	var sumField string
	if _, err := fmt.Sscanf(line, "file %d %s %s", &f.Length, &sumField, &f.Path); err != nil {
		return f, err
	}

	for part := range strings.SplitSeq(f.Path, "/") {
		if part == "" || part == "." || part == ".." {
			return f, errors.New("path escapes the snapshot directory")
		}
	}
	if subdir, name, found := strings.Cut(f.Path, "/"); found && (strings.Contains(name, "/") ||
		(subdir != stateName && subdir != segmentsName)) {
		return f, errors.New("unexpected directory")
	}

	f.HasChecksum = sumField != "-"
	if f.HasChecksum {
		_, err = fmt.Sscanf(sumField, "%08x", &f.Checksum)
	}
	return f, err
}
