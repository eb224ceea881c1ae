package parquetfile

import (
	"errors"
	"fmt"
	"io"
	"os"
)

// SpoolFile is a local copy of an object. Parquet needs random access, because the footer is at the
// end and must be read first. The file is already unlinked, so closing it frees its space.
type SpoolFile struct {
	*os.File
	Size int64 // bytes
}

// Spool copies an object to a temporary file.
func Spool(r io.Reader) (*SpoolFile, error) { return SpoolIn("", r) }

// SpoolIn is like Spool, with the file in dir.
func SpoolIn(dir string, r io.Reader) (*SpoolFile, error) {
	f, err := os.CreateTemp(dir, "queen-lake-*")
	if err != nil {
		return nil, err
	}
	n, err := io.Copy(f, r)
	if err = errors.Join(err, os.Remove(f.Name())); err != nil {
		return nil, errors.Join(fmt.Errorf("copy an object to a temporary file: %w", err), f.Close())
	}
	return &SpoolFile{File: f, Size: n}, nil
}
