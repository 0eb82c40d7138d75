// Package identity determines which ensemble a server's history, its snapshot and log, belongs to (R16).
//
// Zxids do not tell two ensembles apart. If a wrong address led a production server to the leader of a test ensemble,
// the server would synchronize with that leader and lose its own data. So each history has an EnsembleID, and servers
// whose committed ids differ refuse each other. The id has three sources, of which a later one overrides an earlier:
//
//  1. The first leader of a new ensemble commits a random secret for the passwords of sessions. The id is derived from
//     that secret.
//  2. An import, restore or recovery begins a different history, and stores a new id in the tree.
//  3. Servers that start at new addresses may be copies of servers that still run at the old ones. So when a majority
//     does that, it commits a Move: a change to a new id.
//
// Copies of a directory that go different ways keep the same id. Their Lineage tells them apart (R31).
//
// A starting server reads the id from its snapshot (OfTree), and then from its log (State.FindID, State.FindMoves).
package identity
