package zkcli

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/zk"
)

// This file implements the shell's smaller commands, mostly about the session, its watches and the history. Their
// options and output are those of zkCli.sh.

// historyShown is how many earlier commands history prints.
const historyShown = 10

func addAuth(c *call) error {
	auth := zk.Auth{Scheme: c.args[0]}
	if len(c.args) > 1 {
		auth.Data = []byte(c.args[1])
	}
	return c.client.AddAuth(c.ctx, auth)
}

func addWatch(c *call) error {
	var mode zk.AddWatchMode
	switch strings.ToUpper(c.opts["m"]) {
	case "", "PERSISTENT_RECURSIVE":
		mode = zk.WatchRecursive
	case "PERSISTENT":
		mode = zk.WatchPersistent
	default:
		return usageOf("addWatch")
	}
	return withPath(c.args[0], c.client.AddWatch(c.ctx, c.args[0], mode, c.watcher(persistentWatchRemoved)))
}

func removeWatches(c *call) error {
	kind := zk.AnyWatches
	switch {
	case c.hasOption("c"):
		kind = zk.ChildWatches
	case c.hasOption("d"):
		kind = zk.DataWatches
	case c.hasOption("p"):
		kind = zk.PersistentWatches
	case c.hasOption("r"):
		kind = zk.RecursiveWatches
	}
	return withPath(c.args[0], c.client.RemoveWatches(c.ctx, c.args[0], kind))
}

func syncPath(c *call) error {
	if err := c.client.Sync(c.ctx, c.args[0]); err != nil {
		return withPath(c.args[0], err)
	}
	c.stdout.println("Sync is OK")
	return nil
}

func countAll(c *call) error {
	n, err := c.client.CountDescendants(c.ctx, c.args[0])
	if err != nil {
		return withPath(c.args[0], err)
	}
	c.stdout.println(strconv.Itoa(n))
	return nil
}

func ephemerals(c *call) error {
	prefix := "/"
	if len(c.args) > 0 {
		prefix = c.args[0]
	}
	paths, err := c.client.Ephemerals(c.ctx, prefix)
	if err != nil {
		return withPath(prefix, err)
	}
	c.printList(paths)
	return nil
}

func whoAmI(c *call) error {
	ids, err := c.client.WhoAmI(c.ctx)
	if err != nil {
		return err
	}
	c.stdout.println("Auth scheme: User")
	for _, id := range ids {
		c.stdout.println(escape.Name(id.Scheme + ": " + id.ID))
	}
	return nil
}

func showVersion(c *call) error {
	c.stdout.println("ZooKeeper CLI version: vivarium")
	return nil
}

func connectTo(c *call) error {
	server := c.server
	if len(c.args) > 0 {
		server = c.args[0]
	}
	return c.connect(server)
}

func printWatches(c *call) error {
	switch {
	case len(c.args) == 0 && c.eventsMuted.Load():
		c.stdout.println("printwatches is off")
	case len(c.args) == 0:
		c.stdout.println("printwatches is on")
	case c.args[0] == "on" || c.args[0] == "off":
		c.eventsMuted.Store(c.args[0] == "off")
	default:
		return usageError{"printwatches on|off"}
	}
	return nil
}

func showHistory(c *call) error {
	current := len(c.history) - 1
	for i := max(0, current-historyShown); i <= current; i++ {
		c.stdout.println(fmt.Sprintf("%d - %s", i, c.history[i]))
	}
	return nil
}

// redo runs a command from the history again, and records that command instead of itself.
func redo(c *call) error {
	i, err := strconv.Atoi(c.args[0])
	if err != nil {
		return usageError{"redo cmdno"}
	}
	current := len(c.history) - 1
	if i < 0 || i >= current {
		return cliError("Command index out of range")
	}
	words, err := splitWords(c.history[i])
	if err != nil {
		return err
	}
	if words[0] == "redo" {
		return cliError("No redoing redos")
	}
	c.history[current] = c.history[i]
	return c.command(words)
}
