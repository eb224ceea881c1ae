package queue

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"queen/broker/protocol"
	"queen/internal/adminclient"
	"queen/internal/base/human"
	"queen/internal/cli"
	"queen/internal/cli/terminal"
	"queen/internal/console"
	"queen/internal/lake/sql"
	"queen/internal/sinkstate"
	"queen/stages/typed"
)

// This file has what "columns add" does for the records from before the new columns.

// earlierRecords is the part of one run of "columns add" that deals with these records.
type earlierRecords struct {
	filler
	isSkipped bool // by --no-fill
	// areWhole means that the lake has all new columns already, as automatic columns with all their values.
	areWhole bool
	// unchecked has what the user has to know about the decimal and date columns, unless a fill checks them.
	unchecked []string
}

func newEarlierRecords(cmd *cobra.Command, c *adminclient.Client, queue string) *earlierRecords {
	isSkipped, _ := cmd.Flags().GetBool("no-fill")
	req := protocol.FillRequest{Queue: queue, Delay: true}
	return &earlierRecords{filler: filler{cmd: cmd, broker: c, req: req}, isSkipped: isSkipped}
}

func (e *earlierRecords) needsFill(resp protocol.FillResponse) bool {
	return !e.isSkipped && !e.areWhole && resp.HasTable
}

// announce is called before the question. It says what the fill will cost, and reports whether there will be one.
func (e *earlierRecords) announce(ctx context.Context, detail console.QueueDetail, added []typed.Column) bool {
	e.areWhole = !slices.ContainsFunc(added, func(c typed.Column) bool {
		isWhole := func(old console.Column) bool { return old.ID != 0 && old.Equal(c) && !old.NeedsFill }
		return !slices.ContainsFunc(detail.Columns, isWhole)
	})

	resp := askFillStatus(ctx, e.broker, e.req.Queue)
	if !e.needsFill(resp) || resp.Refusal != "" {
		return false
	}
	if resp.TableFiles > 0 {
		e.printCost(resp.TableFiles, resp.TableBytes)
	}
	e.warnOfEffects(detail)
	return true
}

// noteUnchecked finds out which records the trial of the decimal and date columns has missed.
func (e *earlierRecords) noteUnchecked(detail console.QueueDetail, added []typed.Column, scan exactScan) {
	var missed string
	onlyInLake := detail.LakeRecords > 0 && (scan.hasRemoved || detail.LakeRecords > scan.records)
	switch {
	case scan.unread != "":
		missed = "the trial ran out of time at " + terminal.Escape(scan.unread) + ", so later offsets and " +
			"partitions, and any records that only the lake has, are unchecked"
	case onlyInLake:
		missed = "the records that only the lake still has are unchecked"
	default:
		return
	}

	for _, c := range added {
		if c.Type.IsDecimalOrDate() {
			query := sql.CheckQuery(e.req.Queue, typed.NewLakeColumn(0, c, 0))
			e.unchecked = append(e.unchecked,
				fmt.Sprintf("column %s: %s. %s\n  %s", c.Name, missed, checkAdvice, terminal.Escape(query)))
		}
	}
}

// request is called once the queue has the columns, so it only warns of a failure. It returns the fill that it has
// requested, or nil. The table may have got its first files since announce.
func (e *earlierRecords) request(ctx context.Context) *sinkstate.FillProgress {
	resp := askFillStatus(ctx, e.broker, e.req.Queue)
	if !e.needsFill(resp) {
		return nil
	}

	const isNull = "in the Iceberg table, the new columns are NULL for earlier records"
	if resp.Refusal != "" {
		cli.Warnf(e.cmd, "%s. %s", isNull, fillAdvice(e.cmd, resp))
		return nil
	}
	requested, err := e.broker.Fill(ctx, e.req)
	if err != nil {
		cli.Warnf(e.cmd, "%s, because the fill could not be requested: %v. %s", isNull, err, fillAdvice(e.cmd, resp))
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, asideTimeout)
	defer cancel()
	counted, _ := e.broker.CountUnfilled(ctx, e.req.Queue, "") // only for the warning, while a cancel is still in time
	e.warnOfExpiries(counted.Unfilled)
	return requested.Fill
}

// acknowledge tells the broker that the columns need no fill.
func (e *earlierRecords) acknowledge(ctx context.Context, columns []typed.Column) {
	if !askFillStatus(ctx, e.broker, e.req.Queue).HasTable {
		return
	}

	req := protocol.FillRequest{Queue: e.req.Queue}
	for _, c := range columns {
		req.Acknowledge = append(req.Acknowledge, c.Name)
	}
	if _, err := e.broker.Fill(ctx, req); err != nil {
		cli.Warnf(e.cmd, "the status will report the NULL in earlier rows, because --no-fill failed: %v", err)
	}
}

// describeFill says how to follow a fill that was just requested.
func (e *earlierRecords) describeFill(fill *sinkstate.FillProgress) string {
	outlook := "a running fill gives earlier records their values. To follow it"
	if fill.NotBefore != 0 {
		outlook = fmt.Sprintf("the fill of earlier records begins in %s, and the table has NULL there until it ends. "+
			"To begin now, and to follow it", human.Count(int(protocol.FillDelay.Minutes()), "minute"))
	}
	return outlook + ", run: " + fillCommandLine(e.cmd, protocol.FillRequest{Queue: e.req.Queue})
}
