// Package identity determines which ensemble a history belongs to (R16).
//
// Zxids do not tell two ensembles apart. If a server synchronized with a leader of another ensemble, it would lose its
// own data. So each history has an EnsembleID, and servers whose committed ids differ refuse each other.
//
//  1. A new ensemble derives its id from the session secret, which its first leader generates.
//  2. An import, restore or recovery stores a new id in the tree, which takes precedence.
//  3. When a majority starts at new addresses, it commits a Move to a new id, because it may be a copy.
//
// A starting server reads the id from its snapshot (OfTree), and then from its log (State.FindID, State.FindMoves).
package identity
