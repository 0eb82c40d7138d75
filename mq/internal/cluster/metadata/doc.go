// Package metadata holds a broker's view of its cluster: an image built from the znodes that package zklayout
// describes.
//
// A Builder is told which znodes were read (Set) or found missing (Remove), in any order, and produces immutable
// Images. Setting the same znode again, or an older version of it, changes nothing, so the caller may read as often as
// it likes. On every connect the caller sets one recursive watch, reads all znodes, removes those that Missing
// returns, and only then asks for the next Image. Until then the broker keeps using the previous Image. Before
// any Image the caller also reads what Torn returns.
//
// An Image shares everything that did not change with its predecessor. Building one takes time only for the topics that
// changed.
//
// The package is pure. A Builder is not safe for concurrent use; an Image is.
package metadata
