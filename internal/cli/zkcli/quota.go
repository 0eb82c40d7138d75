package zkcli

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// This file implements the shell's commands setquota, listquota and delquota. The quota of a znode PATH is stored below
// /zookeeper/quota/PATH, in one znode with the limits and one with the current usage.

const (
	quotaRoot   = "/zookeeper/quota"
	quotaLimits = "/zookeeper_limits"
	quotaStats  = "/zookeeper_stats"
)

// quotaValues is the contents of a quota's limits or stats znode, as in ZooKeeper's StatsTrack.
type quotaValues map[string]int64

const noLimit = -1

const (
	keyCount     = "count"
	keyBytes     = "bytes"
	keyCountHard = "countHardLimit"
	keyBytesHard = "byteHardLimit"
)

// quotaOptions are the options of setquota and delquota.
var quotaOptions = []struct{ option, name string }{{"n", keyCount}, {"b", keyBytes}, {"N", keyCountHard}, {"B", keyBytesHard}}

// parseQuota parses data such as "count=5,bytes=-1=;countHardLimit=9". It ignores the extra "=" that String writes.
func parseQuota(data []byte) (quotaValues, error) {
	t := make(quotaValues)
	for pair := range strings.FieldsFuncSeq(string(data), func(r rune) bool { return r == ',' || r == ';' }) {
		name, rest, _ := strings.Cut(pair, "=")
		number, _, _ := strings.Cut(rest, "=")
		n, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			return nil, fmt.Errorf("quota %.100q: %w", data, err)
		}
		t[name] = n
	}
	return t, nil
}

func (t quotaValues) of(name string) int64 {
	if n, ok := t[name]; ok {
		return n
	}
	return noLimit
}

// String returns the data of a quota's znode. Old releases of ZooKeeper need the extra "=".
func (t quotaValues) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s=%d,%s=%d", keyCount, t.of(keyCount), keyBytes, t.of(keyBytes))
	separator := "=;"
	for _, name := range slices.Sorted(maps.Keys(t)) {
		if name != keyCount && name != keyBytes {
			fmt.Fprintf(&b, "%s%s=%d", separator, name, t[name])
			separator = ";"
		}
	}
	return b.String()
}

// setQuota limits a znode and what is below it, or changes its limits.
func setQuota(c *call) error {
	limits := quotaValues{keyCount: noLimit, keyBytes: noLimit, keyCountHard: noLimit, keyBytesHard: noLimit}
	if len(c.opts) != 1 {
		return usageOf("setquota")
	}

	target := c.args[0]
	if strings.HasPrefix(target, quotaRoot) {
		return cliError("cannot set a quota under the path: " + quotaRoot)
	}

	for _, o := range quotaOptions {
		text, ok := c.opts[o.option]
		if !ok {
			continue
		}
		isCount := o.name == keyCount || o.name == keyCountHard
		bits := 64
		if isCount {
			bits = 32
		}
		n, err := strconv.ParseInt(text, 10, bits)
		switch {
		case err != nil:
			return cliError("NumberFormatException happens when parsing the option value")
		case isCount && n <= 0:
			return cliError("the num quota must be greater than zero")
		case n < 0:
			return cliError("the bytes quota must be greater than or equal to zero")
		}
		limits[o.name] = n
	}

	if err := c.checkQuotaTarget(target); err != nil {
		return err
	}
	return c.writeQuota(target, limits)
}

// checkQuotaTarget refuses a path that does not exist, or has a quota above or below.
func (c *call) checkQuotaTarget(target string) error {
	if err := checkPath(target); err != nil {
		return err
	}
	if _, err := c.client.Exists(c.ctx, target); errors.Is(err, zk.ErrNoNode) {
		return cliError(target + " does not exist.")
	} else if err != nil {
		return withPath(target, err)
	}
	if err := checkPath(quotaRoot + target); err != nil { // fails for the root
		return err
	}

	err := c.walk(quotaRoot+target, func(paths []string) error {
		for _, p := range paths {
			if below, ok := strings.CutSuffix(p, quotaLimits); ok && below != quotaRoot+target {
				return cliError(target + " has a child " + strings.TrimPrefix(below, quotaRoot) + " which has a quota")
			}
		}
		return nil
	})
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}

	// Each slash after the first ends the path of an ancestor.
	for i, r := range target {
		if r != '/' || i == 0 {
			continue
		}
		_, err := c.client.Exists(c.ctx, quotaRoot+target[:i]+quotaLimits)
		if err == nil {
			return cliError(target + " has a parent " + target[:i] + " which has a quota")
		}
		if !errors.Is(err, zk.ErrNoNode) {
			return withPath(quotaRoot+target[:i]+quotaLimits, err)
		}
	}
	return nil
}

// writeQuota creates or changes the znodes of a quota.
func (c *call) writeQuota(target string, limits quotaValues) error {
	limitsPath := quotaRoot + target + quotaLimits
	statsPath := quotaRoot + target + quotaStats
	if err := c.client.EnsurePath(c.ctx, quotaRoot+target); err != nil {
		return withPath(quotaRoot+target, err)
	}

	stored, err := c.readQuota(limitsPath)
	if errors.Is(err, zk.ErrNoNode) {
		if _, err := c.client.Create(c.ctx, limitsPath, []byte(limits.String()), zk.Persistent); err != nil {
			return withPath(limitsPath, err)
		}
		if _, err := c.client.Create(c.ctx, statsPath, []byte("count=0,bytes=0"), zk.Persistent); err != nil {
			return withPath(statsPath, err)
		}
		return c.warnOfQuota(limits, statsPath)
	}
	if err != nil {
		return err
	}

	for name, n := range limits {
		if n > noLimit {
			stored[name] = n
		}
	}

	if err := c.warnOfQuota(stored, statsPath); err != nil {
		return err
	}
	_, err = c.client.Set(c.ctx, limitsPath, []byte(stored.String()), zk.AnyVersion)
	return withPath(limitsPath, err)
}

// warnOfQuota prints a warning for each limit that is exceeded already.
func (c *call) warnOfQuota(limits quotaValues, statsPath string) error {
	stats, err := c.readQuota(statsPath)
	if err != nil {
		return err
	}
	for _, w := range []struct{ name, hard string }{{keyCount, keyCountHard}, {keyBytes, keyBytesHard}} {
		have := stats.of(w.name)
		soft := limits.of(w.name)
		hard := limits.of(w.hard)
		overSoft := soft > noLimit && soft < have
		overHard := hard > noLimit && hard < have
		if overSoft || overHard {
			c.stdout.println(fmt.Sprintf("[Warning]: the %s quota you create is less than the existing %s:%d", w.name, w.name, have))
		}
	}
	return nil
}

func (c *call) readQuota(path string) (quotaValues, error) {
	data, _, err := c.client.Get(c.ctx, path)
	if err != nil {
		return nil, withPath(path, err)
	}
	return parseQuota(data)
}

func listQuota(c *call) error {
	target := c.args[0]
	c.stderr.println("absolute path is " + quotaRoot + target + quotaLimits)
	if err := checkPath(quotaRoot + target + quotaLimits); err != nil {
		return err
	}
	limits, err := c.readQuota(quotaRoot + target + quotaLimits)
	if errors.Is(err, zk.ErrNoNode) {
		return cliError("quota for " + target + " does not exist.")
	}
	if err != nil {
		return err
	}
	stats, err := c.readQuota(quotaRoot + target + quotaStats)
	if err != nil {
		return err
	}
	c.stdout.println("Output quota for " + target + " " + limits.String())
	c.stdout.println("Output stat for " + target + " " + stats.String())
	return nil
}

// delQuota removes the named limits, or else the whole quota and the parent znodes that this leaves empty.
func delQuota(c *call) error {
	target := c.args[0]
	limitsPath := quotaRoot + target + quotaLimits
	if err := checkPath(limitsPath); err != nil {
		return err
	}

	limits, err := c.readQuota(limitsPath)
	if errors.Is(err, zk.ErrNoNode) {
		c.stdout.println("Quota does not exist for " + target)
		return nil
	}
	if err != nil {
		return err
	}

	if len(c.opts) > 0 {
		for _, o := range quotaOptions {
			if c.hasOption(o.option) {
				limits[o.name] = noLimit
			}
		}
		_, err := c.client.Set(c.ctx, limitsPath, []byte(limits.String()), zk.AnyVersion)
		return withPath(limitsPath, err)
	}

	dir := quotaRoot + target
	for _, p := range []string{limitsPath, dir + quotaStats} {
		if err := c.client.Delete(c.ctx, p, zk.AnyVersion); err != nil && !errors.Is(err, zk.ErrNoNode) {
			return withPath(p, err)
		}
	}

	for dir != quotaRoot {
		err := c.client.Delete(c.ctx, dir, zk.AnyVersion)
		if errors.Is(err, zk.ErrNotEmpty) {
			return nil
		}
		if err != nil {
			return withPath(dir, err)
		}
		dir = zk.ParentPath(dir)
	}
	return nil
}
