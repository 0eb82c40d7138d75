package report

import (
	"encoding/binary"
	"io"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/lazy"
	"github.com/vivarium-go/vivarium/zk/internal/servercfg"
)

// Four-letter words: a connection whose first four bytes are letters requests the server's state as text, as monitoring
// does. Read as a frame length, those bytes would far exceed the limit, so there is no ambiguity.

// fourLetterCommand is the handler of a four-letter word.
type fourLetterCommand struct {
	respond func(*State, *strings.Builder)
	parts   Parts        // the parts of State that respond reads
	reset   func(Server) // the effect on the server; may be nil
	always  bool         // works on a server that is not serving
	large   bool         // the response grows with the clients' data
}

// fourLetterCommands are ZooKeeper's commands, except stmk, which has an argument.
var fourLetterCommands = lazy.Value[map[string]fourLetterCommand]{New: func() map[string]fourLetterCommand {
	return map[string]fourLetterCommand{
		"ruok": {respond: fixedText("imok"), always: true},
		"srvr": {respond: (*State).commandSrvr, parts: WithStats},
		"stat": {respond: (*State).commandStat, parts: WithStats | WithConnections, large: true},
		"mntr": {respond: (*State).commandMntr, parts: WithStats | WithQuotas},
		"conf": {respond: (*State).commandConf, parts: WithAddrs},
		"cons": {respond: (*State).commandCons, parts: WithConnections, large: true},
		"envi": {respond: (*State).commandEnvi, always: true},
		"isro": {respond: (*State).commandIsro, always: true},
		"dirs": {respond: (*State).commandDirs},
		"wchs": {respond: (*State).commandWchs, parts: WithStats},
		"wchc": {respond: (*State).commandWchc, parts: WithWatches, large: true},
		"wchp": {respond: (*State).commandWchp, parts: WithWatches, large: true},
		"dump": {respond: (*State).commandDump, parts: WithExpiries | WithConnections, large: true},
		"crst": {respond: fixedText("Connection stats reset.\n"), reset: Server.ResetConnectionStats},
		"srst": {respond: fixedText("Server stats reset.\n"), reset: Server.ResetStats},
		"hash": {respond: (*State).commandHash, parts: WithDigests},
		"gtmk": {respond: (*State).commandGtmk, always: true},
	}
}}

func fixedText(text string) func(*State, *strings.Builder) {
	return func(_ *State, b *strings.Builder) { b.WriteString(text) }
}

const commandSetTraceMask = "stmk"

// traceMaskDefault is Apache ZooKeeper's default, where the mask selects log output. Here it is stored but has no
// effect.
const traceMaskDefault = 306

const notServing = "This ZooKeeper instance is not currently serving requests\n"

// commandAllowed reports whether the whitelist allows a word.
func (rep *Reporter) commandAllowed(name string) bool {
	list := rep.cfg.FourLetterWords
	switch {
	case !slices.Contains(servercfg.FourLetterNames, name):
		return false
	case name == "srvr", name == "isro" && rep.cfg.ReadOnlyMode: // zkServer.sh and clients need these
		return true
	case list == nil:
		return name == "ruok"
	}
	return slices.Contains(list, "*") || slices.Contains(list, name)
}

// Word is a client's four-letter word, ready to run.
type Word struct {
	Respond func(*strings.Builder) // runs the command and writes its response
	Large   bool                   // the response grows with the clients' data
}

// Word looks up a four-letter word. If the word may not run, its response says why. args holds the bytes that the
// client sends after the word. Only stmk reads them, and only that read can fail.
func (rep *Reporter) Word(name string, args io.Reader) (Word, error) {
	refusal := func(text string) Word { return Word{Respond: func(b *strings.Builder) { b.WriteString(text) }} }
	command := fourLetterCommands.Get()[name]
	switch {
	case !rep.commandAllowed(name):
		return refusal(name + " is not executed because it is not in the whitelist.\n"), nil
	case name == commandSetTraceMask:
		var mask [8]byte
		if _, err := io.ReadFull(args, mask[:]); err != nil {
			return Word{}, err
		}
		rep.traceMask.Store(int64(binary.BigEndian.Uint64(mask[:])))
		return Word{Respond: rep.state(Basics).commandGtmk}, nil
	case !command.always && !rep.state(Basics).Status.Serving:
		return refusal(notServing), nil
	}

	respond := func(b *strings.Builder) {
		if command.reset != nil {
			command.reset(rep.server)
		}
		command.respond(rep.state(command.parts), b)
	}
	return Word{Respond: respond, Large: command.large}, nil
}
