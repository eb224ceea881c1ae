package fdlimit

import "testing"

func TestSharesLeaveRoomForTheRest(t *testing.T) {
	const followers, rest = 4, 192
	for _, limit := range []int{Min, 4095, 65_536, 1 << 20} {
		s := divide(limit)
		used := 4*s.AppendFiles + s.ReadFiles + s.StateFiles + 2*s.ClientConns + followers*s.ForwardConns
		used += s.BucketConns + s.TenantSinks*s.TenantConns
		if used+rest > limit {
			t.Errorf("%+v takes %d descriptors", s, used)
		}
	}
}
