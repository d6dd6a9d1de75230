package member

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/host/exhaustion/exhaustiontest"
)

func TestReportNamesAShortage(t *testing.T) {
	var m member
	var before, during cluster.Report
	m.reportDescriptors(&before)
	_ = exhaustiontest.WithoutDescriptors(t, func() error { m.reportDescriptors(&during); return nil })
	if before.NoDescriptors != 0 || during.NoDescriptors == 0 {
		t.Errorf("NoDescriptors is %v before and %v during a shortage, want it set only during it", before.NoDescriptors, during.NoDescriptors)
	}
}

func TestShortageOutlastsAFreeDescriptor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s shortage
		for i, step := range []struct {
			short bool
			want  time.Duration
		}{{false, 0}, {true, 1}, {false, 1}, {true, 4 * time.Second}, {false, 4 * time.Second}, {false, 4 * time.Second}, {false, 0}, {true, 1}} {
			if got := s.observe(step.short); got != step.want {
				t.Errorf("step %d: observe(%t) = %v, want %v", i, step.short, got, step.want)
			}
			time.Sleep(2 * time.Second)
		}
	})
}
