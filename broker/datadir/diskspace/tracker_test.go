package diskspace

import (
	"testing"
)

func TestCommandsThatStoreNothingWaitForTheLogToBeTruncated(t *testing.T) {
	s := Tracker{logRoom: -1}
	sealed := true
	waits := func(class diskClass) bool {
		changed, _ := s.tryClaim(Use{class: class, bytes: minLogRoom / 2}, nil, func() bool { return sealed })
		return changed != nil
	}

	if !waits(growsLog) {
		t.Error("a command was admitted although the log has a full file")
	}

	sealed = false
	first, second, third := waits(growsLog), waits(growsLog), waits(growsLog)
	if first || second || !third {
		t.Error("after the truncation, half of minLogRoom and one more command must be admitted")
	}

	sealed = true
	if waits(essential) {
		t.Error("an essential command has to wait")
	}
}
