// Calls one write path of lnd. Build it with the tag kvdb_postgres.
//
// Usage: lnd-study create-table|create-bucket|prepare-peer|open-channel|finish-closing
//
// lnd waits for a random time before it retries a transaction. The directive below gives math/rand a
// fixed seed, so that a run can be repeated.
//
//go:debug randautoseed=0
package main

import (
	"log"
	"net"
	"os"

	"github.com/btcsuite/btcd/btcec/v2"
	"github.com/btcsuite/btcd/chaincfg/chainhash"
	"github.com/btcsuite/btcd/wire"
	"github.com/lightningnetwork/lnd/channeldb"
	"github.com/lightningnetwork/lnd/kvdb"
	"github.com/lightningnetwork/lnd/shachain"
)

var (
	_, peer     = btcec.PrivKeyFromBytes([]byte{1})
	peerAddress = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 9735}
	// A channel is identified by the output of the Bitcoin transaction that funds it.
	oldChannel = wire.OutPoint{Index: 1}
	newChannel = wire.OutPoint{Index: 2}
)

// createBucket creates a bucket unless it exists.
func createBucket(backend kvdb.Backend) error {
	return kvdb.Update(backend, func(tx kvdb.RwTx) error {
		_, err := tx.CreateTopLevelBucket([]byte("bucket"))
		return err
	}, func() {})
}

// channel returns a channel to the peer, with only the fields that lnd needs to store it.
func channel(db *channeldb.DB, id wire.OutPoint) *channeldb.OpenChannel {
	commitment := channeldb.ChannelCommitment{CommitTx: &wire.MsgTx{TxIn: []*wire.TxIn{{}}}}
	return &channeldb.OpenChannel{
		Db:                      db.ChannelStateDB(),
		FundingOutpoint:         id,
		IdentityPub:             peer,
		IsPending:               true,
		LocalCommitment:         commitment,
		RemoteCommitment:        commitment,
		RemoteCurrentRevocation: peer,
		RevocationProducer:      shachain.NewRevocationProducer(chainhash.Hash{}),
		RevocationStore:         shachain.NewRevocationStore(),
	}
}

// preparePeer creates the channel database with one peer, whose only channel is being closed.
func preparePeer(backend kvdb.Backend) error {
	db, err := channeldb.CreateWithBackend(backend)
	if err != nil {
		return err
	}
	old := channel(db, oldChannel)
	if err := old.SyncPending(peerAddress, 0); err != nil {
		return err
	}
	return old.CloseChannel(&channeldb.ChannelCloseSummary{ChanPoint: oldChannel, RemotePub: peer, IsPending: true})
}

// openChannel stores a new channel, and creates the peer's link node unless it exists.
func openChannel(backend kvdb.Backend) error {
	db, err := channeldb.CreateWithBackend(backend, channeldb.OptionNoMigration(true))
	if err != nil {
		return err
	}
	return channel(db, newChannel).SyncPending(peerAddress, 0)
}

// finishClosing marks the old channel as closed, and deletes the link node unless the peer has an open channel.
func finishClosing(backend kvdb.Backend) error {
	db, err := channeldb.CreateWithBackend(backend, channeldb.OptionNoMigration(true))
	if err != nil {
		return err
	}
	return db.ChannelStateDB().MarkChanFullyClosed(&oldChannel)
}

func main() {
	log.SetFlags(0)
	backend, err := openBackend()
	if err != nil {
		log.Fatal(err)
	}
	commands := map[string]func(kvdb.Backend) error{
		"create-table":   kvdb.Backend.Close, // Opening the backend has created the table.
		"create-bucket":  createBucket,
		"prepare-peer":   preparePeer,
		"open-channel":   openChannel,
		"finish-closing": finishClosing,
	}
	if err := commands[os.Args[1]](backend); err != nil {
		log.Fatal(err)
	}
}
