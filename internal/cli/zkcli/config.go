package zkcli

import (
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/zk"
)

// This file implements the shell's commands config and reconfig, with the options and messages of zkCli.sh.

// showConfig prints the configuration of the ensemble: all of it, or with -c its
// version and where clients connect.
func showConfig(c *call) error {
	var watch []zk.ReadOption
	if c.hasOption("w") {
		watch = append(watch, zk.Watch(c.watcher(dataWatchRemoved)))
	}

	m, st, err := c.client.Config(c.ctx, watch...)
	if err != nil {
		return withPath(zk.ConfigPath, err)
	}
	switch {
	case len(m.Servers) == 0: // a standalone server
		c.stdout.println("")
	case c.hasOption("c"):
		var clients []string
		for _, s := range m.Servers {
			clients = append(clients, s.Client)
		}
		c.stdout.println(fmt.Sprintf("%x %s", uint64(m.Version), strings.Join(clients, ",")))
	default:
		c.stdout.println(m.String())
	}
	c.printStatIfAsked(st)
	return nil
}

// reconfig changes the configuration of the ensemble.
func reconfig(c *call) error {
	replacesAll := c.hasOption("file") || c.hasOption("members")
	incremental := c.hasOption("add") || c.hasOption("remove")
	switch {
	case !replacesAll && !incremental:
		return usageOf("reconfig")
	case replacesAll && incremental:
		return cliError("Can't use -file or -members together with -add or -remove (mixing incremental and non-incremental modes is not allowed)")
	case c.hasOption("file") && c.hasOption("members"):
		return cliError("Can't use -file and -members together (conflicting non-incremental modes)")
	}

	change := zk.Reconfiguration{Version: -1} // any version
	if text, ok := c.opts["v"]; ok {
		v, err := strconv.ParseInt(text, 16, 64)
		if err != nil {
			return cliError("-v must be followed by a long (configuration version)")
		}
		change.Version = v
	}

	parse := c.parseIncremental
	if replacesAll {
		parse = c.parseMembers
	}

	if err := parse(&change); err != nil {
		return err
	}
	m, st, err := c.client.Reconfig(c.ctx, change)
	if err != nil {
		return withPath("", err)
	}
	c.stdout.println("Committed new configuration:\n" + m.String())
	c.printStatIfAsked(st)
	return nil
}

// parseMembers reads the complete membership from -members or -file.
func (c *call) parseMembers(change *zk.Reconfiguration) error {
	text := strings.ToLower(c.opts["members"])
	name := c.opts["file"]
	if c.hasOption("file") {
		data, err := os.ReadFile(name)
		if err != nil {
			return cliError("Error processing " + name + err.Error())
		}
		text = string(data)
	}
	m, err := zk.ParseMembership(text)
	if err != nil && c.hasOption("file") {
		return cliError("Error processing " + name + err.Error())
	}
	if err != nil {
		return badArguments(err)
	}
	change.Members = m.Servers
	return nil
}

// parseIncremental reads -add and -remove.
func (c *call) parseIncremental(change *zk.Reconfiguration) error {
	if c.hasOption("add") {
		for one := range strings.SplitSeq(strings.ToLower(c.opts["add"]), ",") {
			key, value, _ := strings.Cut(one, "=") // server.ID=SPEC, or ID=SPEC
			id, err := strconv.ParseInt(key[strings.LastIndexByte(key, '.')+1:], 10, 64)
			if err != nil {
				return badArguments(err)
			}
			spec, err := zk.ParseServerSpec(id, value)
			if err != nil {
				return badArguments(err)
			}
			change.Joining = append(change.Joining, spec)
		}
	}

	if c.hasOption("remove") {
		for one := range strings.SplitSeq(c.opts["remove"], ",") {
			id, err := strconv.ParseInt(strings.TrimSpace(one), 10, 64)
			if err != nil {
				return badArguments(err)
			}
			change.Leaving = append(change.Leaving, id)
		}
	}
	return nil
}

// badArguments makes a parse error print as zkCli's message for invalid arguments.
func badArguments(err error) error {
	return withPath("", fmt.Errorf("%w: %w", zk.ErrBadArguments, err))
}
