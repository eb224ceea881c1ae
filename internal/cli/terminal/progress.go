package terminal

import (
	"fmt"
	"io"
	"time"

	"github.com/schollz/progressbar/v3"
)

// Bytes is a unit for NewProgress. A bar with this unit shows its count in kB, MB and so on.
const Bytes = "bytes"

// Progress is a progress bar. It shows nothing unless its output is a terminal.
type Progress struct {
	bar *progressbar.ProgressBar // nil without a terminal
}

// NewProgress starts a bar that counts up to total units, such as "records" or Bytes. If total is
// not positive, it shows only the count and the rate. The caller must call Close.
func NewProgress(w io.Writer, label string, total int64, unit string) Progress {
	if !Is(w) {
		return Progress{}
	}
	return startProgress(w, label, total, unit)
}

func startProgress(w io.Writer, label string, total int64, unit string) Progress {
	if total <= 0 {
		total = -1
	}
	rate := progressbar.OptionShowIts()
	if unit == Bytes {
		rate = progressbar.OptionShowBytes(true)
	}

	p := Progress{bar: progressbar.NewOptions64(total, rate,
		progressbar.OptionSetWriter(w),
		progressbar.OptionSetDescription(Escape(label)),
		progressbar.OptionSetItsString(" "+unit),
		progressbar.OptionSetWidth(20),
		progressbar.OptionShowCount(),
		progressbar.OptionShowTotalBytes(total > 0),
		progressbar.OptionThrottle(100*time.Millisecond),
		progressbar.OptionSetSpinnerChangeInterval(0), // otherwise the bar starts a goroutine
		progressbar.OptionClearOnFinish(),
	)}

	// Start the bar's clock now. Otherwise the first units would seem to take no time, and the rate
	// would be too high.
	p.Add(0)
	return p
}

// Add counts n more units.
func (p Progress) Add(n int64) {
	if p.bar != nil {
		_ = p.bar.Add64(n) // a broken progress bar must not fail the command
	}
}

// Write counts the bytes of b, for io.TeeReader and io.MultiWriter.
func (p Progress) Write(b []byte) (int, error) {
	p.Add(int64(len(b)))
	return len(b), nil
}

// Close stops and erases the bar.
func (p Progress) Close() {
	if p.bar != nil {
		_ = p.bar.Finish()
		_ = p.bar.Clear()
	}
}

// ClearLine erases a progress bar, if w is a terminal, so that a line can be printed. The bar
// reappears at its next update.
func ClearLine(w io.Writer) {
	if Is(w) {
		fmt.Fprint(w, "\r\x1b[K")
	}
}
