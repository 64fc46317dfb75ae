/* Who can dial whom: a running majority can always elect a leader.

   Node 0 leads, and changes the members. Each other node has received some of these entries. At any time, the leader
   stops, and so may others. If the running nodes are a majority of the committed voters and of the newest ones, one of
   them must be able to win an election. The network is perfect, but a node can dial only an address that it knows.

   A KNOWN LIMIT: a node does not count as running while the change of its address is not committed. The others may then
   dial the wrong address, and it cannot dial them if it has missed that they have moved, too. */

#include "common.h"

mtype = {
  either_direction,  /* one connection lets both nodes send */
  logged_members,    /* a node dials the members in its log, not only its `peers`, */
  logged_addresses,  /* and at the addresses in its log */
  late_demotion,     /* a voter gets the entry that makes it a learner only after the commit */
  address_committed  /* the assumption; not a guard */
}

#define CHANGES 4
#define FOUNDERS 7  /* nodes 0, 1 and 2, which are also the `peers` of every node */

/* Sets of nodes. `moved` are those at their second address. Entry 0 stands for an empty log. */
typedef Members { byte nodes; byte voters; byte moved }
Members log[CHANGES + 2];
byte size[4], committed;
hidden byte i, running, can_win, majority_elects_a_leader;

#define OWN(i) log[size[i]]
#define NEWEST OWN(0)

/* A node moves when its new address is committed. */
#define ADDRESS(i, j) (!OFF(logged_addresses) && HAS(OWN(i).moved, j))
#define DIALS(i, j) (HAS(FOUNDERS | !OFF(logged_members) * OWN(i).nodes, j) && ADDRESS(i, j) == HAS(log[committed].moved, j))
#define CONNECTED(i, j) (DIALS(i, j) && DIALS(j, i) || !OFF(either_direction) && (DIALS(i, j) || DIALS(j, i)))

#define GRANTS(j) (HAS(running, j) && size[j] <= size[i] && (j == i || CONNECTED(i, j)))
#define COUNTED (running & ~(!OFF(address_committed) * (NEWEST.moved ^ log[committed].moved)))
#define MUST_ELECT (IS_MAJORITY(COUNTED, log[committed].voters) && IS_MAJORITY(COUNTED, NEWEST.voters))
#define ACKNOWLEDGES(j) (size[j] == size[0])
#define IS_DEMOTED(j) (HAS(log[committed].voters & ~NEWEST.voters, j))

/* Append an entry in which these bits are flipped. */
inline change(flipped_nodes, flipped_voters, flipped_moved) {
  log[size[0] + 1].nodes = NEWEST.nodes ^ flipped_nodes;
  log[size[0] + 1].voters = NEWEST.voters ^ flipped_voters;
  log[size[0] + 1].moved = NEWEST.moved ^ flipped_moved;
  size[0]++
}

#define MAY_CHANGE (committed == size[0] && size[0] <= CHANGES)

proctype follower(byte j) {
  do
  /* Add or remove it; promote or demote it; change its address. */
  :: d_step { MAY_CHANGE -> change(ONLY(j), (NEWEST.voters & ONLY(j)), 0) }
  :: d_step { MAY_CHANGE && HAS(NEWEST.nodes, j) -> change(0, ONLY(j), 0) }
  :: d_step { MAY_CHANGE && HAS(NEWEST.nodes, j) -> change(0, 0, ONLY(j)) }
  :: d_step { HAS(NEWEST.nodes, j) && CONNECTED(0, j) && size[j] < size[0] &&
              (OFF(late_demotion) || !IS_DEMOTED(j) || size[j] < committed) -> size[j]++ }
  od
}

init {
  atomic {
    change(FOUNDERS, FOUNDERS, 0);
    size[1] = 1; committed = 1;
    run follower(1); run follower(2); run follower(3)
  }
  do
  :: d_step { IS_MAJORITY(THOSE(ACKNOWLEDGES), NEWEST.voters) -> committed = size[0] }
  :: d_step {
       for (running : 1 .. 15) {
         can_win = false;
         for (i : 0 .. 3) {
           can_win = can_win || HAS(running & OWN(i).voters, i) && IS_MAJORITY(THOSE(GRANTS), OWN(i).voters)
         }
         majority_elects_a_leader = can_win || !MUST_ELECT;
         assert(majority_elects_a_leader)
       }
       skip }
  od
}
