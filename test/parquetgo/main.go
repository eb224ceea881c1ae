// Command parquetgo is the baseline that `make bench` compares our Parquet writer with: parquet-go,
// which shares no code with the library that queen writes Parquet with. It is in this module
// because the broker must not depend on it. It writes the records of a file as one discarded
// object, several times, and prints the cost of the fastest round as one line of JSON. Package
// bench/roofline creates the file.
package main

import (
	"encoding/binary"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"

	"github.com/parquet-go/parquet-go"
	"github.com/parquet-go/parquet-go/compress/zstd"
)

// row has the columns of our objects, with our encodings. Strings and integers take the library's
// fast path; a time.Time would not.
type row struct {
	Partition string `parquet:"partition,dict"`
	Offset    int64  `parquet:"offset,delta"`
	TxID      string `parquet:"transaction_id,plain"`
	TS        int64  `parquet:"ts,delta,timestamp(microsecond)"`
	Payload   string `parquet:"payload,optional,plain"`
}

// groupRows is about what our row groups of 16 MiB hold of the benchmark's records.
const groupRows = 40_000

// cost is what one round took.
type cost struct {
	Wall time.Duration `json:"wall"`
	CPU  time.Duration `json:"cpu"`
}

func main() {
	file := flag.String("records", "", "file of the records")
	rounds := flag.Int("rounds", 1, "measured rounds, after one warm-up round")
	flag.Parse()
	if err := run(*file, *rounds); err != nil {
		fmt.Fprintln(os.Stderr, "parquetgo:", err)
		os.Exit(1)
	}
}

func run(file string, rounds int) error {
	rows, err := read(file)
	if err != nil {
		return err
	}
	size, err := write(rows) // warm up
	if err != nil {
		return err
	}
	var best cost // the minimum has the least noise
	for round := range rounds {
		wall := time.Now()
		cpu := cpuTime()
		if _, err := write(rows); err != nil {
			return err
		}
		if c := (cost{Wall: time.Since(wall), CPU: cpuTime() - cpu}); round == 0 || c.CPU < best.CPU {
			best = c
		}
	}
	return json.NewEncoder(os.Stdout).Encode(map[string]any{"records": len(rows), "bytes": size, "cost": best})
}

// write writes one object and returns its length. The typed writer is the library's optimized path:
// it copies columns out of the slice of rows. Its zstd is klauspost's at the same level as ours, as
// the library brings it. Pages, statistics and row groups are as ours, or less.
func write(rows []row) (int64, error) {
	var out counter
	w := parquet.NewGenericWriter[row](&out, parquet.Compression(&zstd.Codec{Level: zstd.SpeedDefault}),
		parquet.DataPageVersion(1),
		parquet.PageBufferSize(1<<20), parquet.MaxRowsPerRowGroup(groupRows), parquet.DataPageStatistics(false),
		parquet.SkipPageBounds("transaction_id"), parquet.SkipPageBounds("payload"))
	if n, err := w.Write(rows); err != nil {
		return 0, fmt.Errorf("%d of %d rows written: %w", n, len(rows), err)
	}
	err := w.Close()
	return int64(out), err
}

// counter discards and counts the bytes written to it.
type counter int64

func (c *counter) Write(p []byte) (int, error) {
	*c += counter(len(p))
	return len(p), nil
}

// read maps the file and makes rows that point into it. Both are outside the Go heap, like the
// input of our encoder, so the input size does not affect how often either side collects garbage.
func read(file string) ([]row, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	data, err := syscall.Mmap(int(f.Fd()), 0, int(info.Size()), syscall.PROT_READ,
		syscall.MAP_PRIVATE|syscall.MAP_POPULATE)
	if err != nil {
		return nil, fmt.Errorf("map %s: %w", file, err)
	}
	n := binary.LittleEndian.Uint64(data)
	memory, err := syscall.Mmap(-1, 0, int(n)*int(unsafe.Sizeof(row{})), syscall.PROT_READ|syscall.PROT_WRITE,
		syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return nil, fmt.Errorf("%d rows: %w", n, err)
	}
	rows := unsafe.Slice((*row)(unsafe.Pointer(unsafe.SliceData(memory))), n)
	rest := data[8:]
	number := func() int64 {
		v := binary.LittleEndian.Uint64(rest)
		rest = rest[8:]
		return int64(v)
	}
	text := func() string {
		n := number()
		s := unsafe.String(unsafe.SliceData(rest), n)
		rest = rest[n:]
		return s
	}
	for i := range rows {
		rows[i] = row{Offset: number(), TS: number(), Partition: text(), TxID: text(), Payload: text()}
	}
	if len(rest) > 0 {
		return nil, fmt.Errorf("%s: %d bytes after the last record", file, len(rest))
	}
	return rows, nil
}

// cpuTime returns the CPU time of this process, including garbage collection.
func cpuTime() time.Duration {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
