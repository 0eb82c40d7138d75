package ensemble

import "context"

type inTurnKey struct{}

// InTurn returns the context for a caller that restarts servers one after another, as zktest does. With it, Restart
// does not wait for a server that cannot serve before more voters run.
func InTurn(ctx context.Context) context.Context { return context.WithValue(ctx, inTurnKey{}, true) }

// Restart starts a server that was killed or stopped, on the disk it had, and waits until it serves clients.
func (e *Ensemble) Restart(ctx context.Context, id int64) error {
	if err := e.start(ctx, id); err != nil {
		return err
	}
	if ctx.Value(inTurnKey{}) != nil && !e.majorityRuns(id) {
		return nil
	}
	return e.Server(id).Ready(ctx)
}

// majorityRuns reports whether most of the voters that a server knows are running. A voter outside this Ensemble counts
// as running.
func (e *Ensemble) majorityRuns(id int64) bool {
	members := e.Server(id).Membership()
	stopped := 0
	for _, spec := range members.Servers {
		if s := e.Server(spec.ID); !spec.Observer && s != nil && s.Err() != nil {
			stopped++
		}
	}
	return 2*stopped < members.Participants()
}
