/* Old copies: the disk of node 2 is set back to a copy that was made while it ran.

   There are three voters, so two nodes are a majority. Nodes 0 and 1 keep evidence: the highest position that node 2
   has confirmed to them. Entries are sent one by one, because a log can also become shorter.

   A KNOWN LIMIT: only a node with the evidence can detect the copy. The model assumes that such a node reaches the
   copy before the copy votes. Without this assumption, a committed entry is lost, and no guard can prevent it. */

#include "common.h"

mtype = {
  refusal,          /* a disk that starts below the evidence stops */
  vote_evidence,    /* a vote is evidence, like an acknowledgement */
  leader_evidence,  /* so is the synced log of a leader, which acknowledges nothing */
  current_term,     /* a position begins with the current term, which never decreases on an honest disk, */
  entry_term,       /* and has the term of the entry before its index */
  evidence_reached  /* the assumption; not a guard */
}

#define TERMS 3
#define LENGTH 3

/* The current term, and the term of each entry from index 1 on. */
typedef Disk { byte current; byte size; byte term[LENGTH + 1] }
Disk disks[3], backup, committed;
byte evidence[3], leaders, used_terms;
bool is_copied, is_set_back;
hidden byte k, at, no_entry_is_lost, one_leader_per_term, honest_disk_is_accepted;

#define TERM(i) disks[i].current
#define LAST(disk) disk.term[disk.size]
#define IS_CURRENT(a, b) (LAST(a) > LAST(b) || LAST(a) == LAST(b) && a.size >= b.size)
#define HAS_ENTRY(a, b, index) (a.size >= (index) && a.term[index] == b.term[index])

/* Three numbers below 4, compared in this order. */
#define POSITION(current, entry, index) (!OFF(current_term) * 16 * current + !OFF(entry_term) * 4 * entry + index)
#define REFUSES(i, disk) (!OFF(refusal) && evidence[i] > POSITION(disk.current, LAST(disk), disk.size))

inline copy(from, to) {
  for (k : 1 .. LENGTH) { to.term[k] = from.term[k] }
  to.size = from.size; to.current = from.current
}

inline remember(node, peer, position) {
  if :: peer == 2 && position > evidence[node] -> evidence[node] = position :: else fi
}

/* Node i is the candidate or the leader, and node j responds. */
proctype pair(byte i, j) {
  do
  :: d_step { TERM(i) < TERMS && TERM(j) <= TERM(i) && IS_CURRENT(disks[i], disks[j]) ->
       TERM(i)++; TERM(j) = TERM(i); leaders = leaders & ~ONLY(j) | ONLY(i);
       no_entry_is_lost = HAS_ENTRY(disks[i], committed, committed.size) || TERM(i) < LAST(committed);
       one_leader_per_term = !HAS(used_terms, TERM(i));
       assert(no_entry_is_lost);
       assert(one_leader_per_term);
       used_terms = used_terms | ONLY(TERM(i));
       at = !OFF(vote_evidence) * POSITION(TERM(i), 0, 0);
       remember(i, j, at); remember(j, i, at) }
  :: d_step { TERM(j) < TERM(i) -> TERM(j) = TERM(i); leaders = leaders & ~ONLY(j) }
  :: d_step { HAS(leaders, i) && disks[i].size < LENGTH -> disks[i].size++; LAST(disks[i]) = TERM(i) }
  /* The first entry that j lacks replaces the rest of its log. An entry of the leader's term is then committed. */
  :: d_step { HAS(leaders, i) && TERM(j) == TERM(i) && !HAS_ENTRY(disks[j], disks[i], disks[i].size) ->
       at = 1;
       do :: HAS_ENTRY(disks[j], disks[i], at) -> at++ :: else -> break od;
       for (k : 1 .. LENGTH) { disks[j].term[k] = (k <= at -> disks[i].term[k] : 0) }
       disks[j].size = at;
       if :: LAST(disks[j]) == TERM(i) && at > committed.size -> copy(disks[j], committed) :: else fi;
       at = POSITION(TERM(j), LAST(disks[j]), at);
       remember(i, j, at); remember(j, i, !OFF(leader_evidence) * at) }
  od
}

init {
  atomic { run pair(0, 1); run pair(0, 2); run pair(1, 0); run pair(1, 2); run pair(2, 0); run pair(2, 1) }
  do
  /* Node 2 may restart at any time. */
  :: d_step { !is_set_back ->
       honest_disk_is_accepted = !REFUSES(0, disks[2]) && !REFUSES(1, disks[2]);
       assert(honest_disk_is_accepted) }
  :: d_step { !is_copied -> is_copied = true; copy(disks[2], backup) }
  /* The copy starts, and is not refused. A refused copy is a lost disk: see members.pml. */
  :: d_step { is_copied && !is_set_back && !REFUSES(0, backup) && (OFF(evidence_reached) || !REFUSES(1, backup)) ->
       is_set_back = true; leaders = leaders & ~ONLY(2); copy(backup, disks[2]) }
  od
}
