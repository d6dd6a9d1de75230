package agent

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/failover/agent/internal/local"
	"github.com/pgproxy/pgproxy/internal/cluster"
	"github.com/pgproxy/pgproxy/internal/cluster/cause"
)

// lossTimeout limits the time spent reading the WAL that is about to be discarded, because the rewind or
// rebuild waits for that.
const lossTimeout = 10 * time.Second

// reportLoss reports the WAL on this server that the current primary never received, before a rewind or
// rebuild discards it. The report is only informational, so a failure to read the WAL does not stop the step.
func (a *Agent) reportLoss(ctx context.Context, t *task) {
	if a.deps.Loss == nil {
		return
	}
	state := a.deps.State()
	left, onHistory := cluster.LeftAt(state.History, t.timeline)
	switch own, err := a.ownWALExtent(ctx); {
	case t.timeline == 0, err == nil && own.SystemID != state.SystemID && own.SystemID != state.Replaced:
		a.reportUnknownLoss(cause.OldDataGone)
		return
	case !onHistory:
		a.deps.Loss(nil, fmt.Sprintf("the primary's timeline history does not contain timeline %d", t.timeline))
		return
	case err == nil && (own.High < left || own.SystemID != state.SystemID):
		// These files are not those that the server had as the primary.
		a.reportUnknownLoss(cause.OldWALGone)
		return
	}
	loss, err := a.readLoss(ctx, t.timeline, left)
	if err != nil {
		a.log.Warn("could not determine how much WAL is discarded", "error", err)
		a.deps.Loss(nil, err.Error())
		return
	}
	a.log.Info("discarding WAL that the current primary never received", "transactions", loss.Transactions, "bytes", loss.Bytes)
	a.deps.Loss(&loss, "")
}

// reportUnknownLoss reports why the discarded WAL cannot be summarized.
func (a *Agent) reportUnknownLoss(code cause.Code) {
	if why := (&cause.Cause{Code: code, Backend: a.deps.Backend}); a.deps.LossUnknown != nil {
		a.deps.LossUnknown(why)
	} else {
		a.deps.Loss(nil, why.String())
	}
}

// readLoss summarizes this server's WAL on the given timeline after the fork position.
func (a *Agent) readLoss(ctx context.Context, timeline uint32, left cluster.LSN) (cluster.Loss, error) {
	ctx, cancel := context.WithTimeout(ctx, lossTimeout)
	defer cancel()
	wal, err := a.stoppedWAL(ctx, timeline)
	if err != nil {
		return cluster.Loss{}, err
	} else if wal.End <= left {
		return cluster.Loss{}, wal.Verify(ctx, left)
	}
	// pg_waldump reports an error when it reaches the end of the WAL, and a different error if no record
	// follows the start position.
	out, err := wal.Dump(ctx, timeline, left, wal.End, "--stats=record").Output()
	if ctx.Err() != nil {
		return cluster.Loss{}, fmt.Errorf("run pg_waldump: %w", ctx.Err())
	}
	// Statistics that end early may end at damage, and would then understate the loss.
	if err != nil || wal.End < wal.Flushed {
		if err := wal.Verify(ctx, left); err != nil {
			return cluster.Loss{}, err
		}
	}
	if loss, ok := parseLoss(string(out)); ok {
		return loss, nil
	}
	if err = local.CommandError(err); err != nil && strings.Contains(err.Error(), "could not find a valid record after") {
		return cluster.Loss{}, nil
	}
	return cluster.Loss{}, fmt.Errorf("run pg_waldump: %w", err)
}

// parseLoss parses the output of pg_waldump --stats=record from PostgreSQL 13 to 19. Each record type has a
// line with its name and count. The last number on the "Total" line is the combined size.
func parseLoss(text string) (loss cluster.Loss, ok bool) {
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}
		count, err := strconv.ParseUint(words[1], 10, 64)
		switch {
		case err != nil:
		case words[0] == "Transaction/COMMIT", words[0] == "Transaction/COMMIT_PREPARED":
			loss.Transactions += count
		case words[0] == "Total":
			for _, w := range words {
				if size, err := strconv.ParseUint(w, 10, 64); err == nil {
					loss.Bytes, ok = size, true
				}
			}
		}
	}
	return loss, ok
}
