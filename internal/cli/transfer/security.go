package transfer

import (
	"context"
	"errors"
	"slices"

	"github.com/vivarium-go/vivarium/mq"
)

// countSecurity counts the ACLs, SCRAM users and quotas that the source has and the target lacks. None of them is
// copied: the target may name its principals differently, and no request reads a password.
func (c *copier) countSecurity(ctx context.Context) error {
	c.beginStep("comparing ACLs, users and quotas")
	acls := func(client *mq.Client) ([]mq.ACL, error) {
		all, err := client.DescribeACLs(ctx, mq.ACLFilter{})
		// Ignore the ACLs that name a single topic or group which the user has not selected for the copy.
		return slices.DeleteFunc(all, func(a mq.ACL) bool {
			if a.Pattern != mq.ACLLiteral || a.Name == "*" {
				return false
			}
			otherTopic := a.Resource == mq.ACLTopic && !c.Topics(a.Name)
			otherGroup := a.Resource == mq.ACLGroup && !c.choosesGroup(a.Name)
			return otherTopic || otherGroup
		}), err
	}

	users := func(client *mq.Client) ([]mq.SCRAMUser, error) {
		all, err := client.SCRAMUsers(ctx)
		for i := range all {
			all[i].Iterations = 0 // a user counts as present with any number of iterations
		}
		return all, err
	}

	quotas := func(client *mq.Client) (entities []mq.QuotaEntity, _ error) {
		all, err := client.Quotas(ctx)
		for _, q := range all {
			entities = append(entities, q.Entity)
		}
		return entities, err
	}
	return errors.Join(
		countMissing(c, "ACLs", "add them with vivarium acls", acls),
		countMissing(c, "SCRAM users", "set their passwords with vivarium configs", users),
		countMissing(c, "quotas", "set them with vivarium configs", quotas))
}

// countMissing counts what list finds in the source and not in the target.
func countMissing[T comparable](c *copier, what, advice string, list func(*mq.Client) ([]T, error)) error {
	source, err := list(c.Source)
	if err != nil && !isHidden(err) {
		return inSource(err)
	}
	if len(source) == 0 {
		return nil
	}

	target, err := list(c.Target)
	if err != nil && !isHidden(err) {
		return inTarget(err)
	}

	has := make(map[T]bool, len(target))
	for _, item := range target {
		has[item] = true
	}
	if missing := slices.DeleteFunc(source, func(item T) bool { return has[item] }); len(missing) > 0 {
		c.leftBehind.add(Security, int64(len(missing)), what, "the target does not show them, and copy does not transfer them; "+advice)
	}
	return nil
}

// isHidden reports whether a cluster lacks the feature, or does not show it to this client.
func isHidden(err error) bool {
	return errors.Is(err, mq.ErrSecurityDisabled) || errors.Is(err, mq.ErrClusterAuthorizationFailed) || errors.Is(err, mq.ErrVersion)
}
