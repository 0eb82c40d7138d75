package recipes

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/vivarium-go/vivarium/zk"
)

// A lock, an election and a semaphore on one path would not exclude each other, so the later caller is refused. Each
// caller creates its znode first, and then looks for the znodes of the others. Of two callers, at least one therefore
// sees the other.

// recipeKind says which of the recipes that cannot share a path a caller uses. Errors quote it.
type recipeKind string

const (
	lockRecipe      recipeKind = "a lock"
	electionRecipe  recipeKind = "an election"
	semaphoreRecipe recipeKind = "a semaphore"
)

// entryKinds returns the kinds of the entries that the recipe has right below its path.
func (r recipeKind) entryKinds() []string {
	switch r {
	case lockRecipe:
		return lockKinds
	case electionRecipe:
		return []string{kindLatch}
	}
	return nil
}

func conflictWith(other recipeKind) error {
	return fmt.Errorf("%w: %s uses this path: give each recipe a path of its own", zk.ErrBadArguments, other)
}

// refuseOtherEntries returns an error if the names of a path's children include an entry of another recipe than r.
// counts selects the entries that matter.
func (r recipeKind) refuseOtherEntries(names []string, counts func(entry) bool) error {
	for _, other := range []recipeKind{lockRecipe, electionRecipe} {
		if other != r && slices.ContainsFunc(sortEntries(names, other.entryKinds()...), counts) {
			return conflictWith(other)
		}
	}
	return nil
}

// refuseOtherRecipes returns an error if the path of a lock or an election, whose children are names, is in use by
// another recipe. Entries after own do not count, since their callers are refused in turn.
func (l *waitQueue) refuseOtherRecipes(ctx context.Context, r recipeKind, names []string, own entry) error {
	isEarlier := func(e entry) bool { return compareEntries(e, own) < 0 }
	if err := r.refuseOtherEntries(names, isEarlier); err != nil {
		return err
	}
	if !slices.Contains(names, leasesName) {
		return nil
	}

	leases, _, err := l.c.Children(ctx, zk.JoinPath(l.path, leasesName))
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	if len(sortEntries(leases, kindLease)) > 0 {
		return conflictWith(semaphoreRecipe)
	}
	return nil
}

// grant returns the grant of a new lease, unless a lock or an election uses the semaphore's path.
func (s *Semaphore) grant(ctx context.Context, lease ownZnode) (*Grant, error) {
	c := s.leases.c
	names, _, err := c.Children(ctx, s.path)
	if errors.Is(err, zk.ErrNoNode) {
		return nil, errZnodeDeleted
	}
	if err != nil {
		return nil, err
	}
	if err := semaphoreRecipe.refuseOtherEntries(names, func(entry) bool { return true }); err != nil {
		return nil, err
	}
	return newGrant(ctx, c, lease)
}
