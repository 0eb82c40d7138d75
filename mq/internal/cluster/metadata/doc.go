// Package metadata holds a broker's view of its cluster: an image built from the znodes that package zklayout
// describes.
//
// A Builder is told which znodes were read (Set) or found missing (Remove), in any order, and produces immutable
// Images. Setting the same znode again, or an older version of it, changes nothing, so the caller may read as often as
// it likes. On every connect to ZooKeeper, the caller:
//
//  1. sets one recursive watch, reads all znodes, and passes each to Set;
//  2. calls Remove for what Builder.Missing returns: the znodes that the Builder knows and that scan has not found;
//  3. asks for the next Image. Until then the broker keeps using the previous one.
//
// The ACLs of a resource can lie in two znodes that are written together, so separate reads may see one old and one new
// value. Builder.Torn lists such resources. Before it asks for any Image, the caller reads each of those pairs again in
// one request.
//
// An Image shares everything that did not change with its predecessor. Building one takes time only for the topics that
// changed.
//
// The package is pure. A Builder is not safe for concurrent use; an Image is.
package metadata
