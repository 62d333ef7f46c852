//! Finds the B-tree cells that may differ between two database states, without reading unchanged subtrees.
//!
//! Reading only the written pages is not enough: `DELETE` and `DROP` free pages without writing them, and a restore can bring them
//! back unwritten. So a page map stores each page's parent in the old state.
//!
//! 1. [`Walk::mark`] marks each written page and its ancestors. If an overflow page is marked, the page with its cell counts as
//!    written, because an update of equal length may write nothing else.
//! 2. [`Walk::visit_new_tree`] goes down from a root. A page that was in the same tree and is not written is *kept*, and only its marked
//!    children are visited. Any other page yields its cells, and all its children are visited.
//! 3. [`Walk::visit_old_tree`] does the same in the old state, once all new trees are walked. It skips exactly the kept pages.
//! 4. [`Walk::commit`] updates the map to the new state.
//!
//! No page is visited twice in a state, so a walk terminates even on corrupt pages.

use std::collections::VecDeque;
use std::ops::Range;

use tidemark_protocol::PAGE_SIZE;

use crate::error::{Result, corrupt};
use crate::freelist;
use crate::node::{Cell, Node};
use crate::pages::{Pager, u32_at};
use crate::sabotage::{Fault, is_injected};

/// SQLite refuses a deeper tree.
const DEPTH_MAX: usize = 20;

/// The page is an overflow page. This is the only flag that outlasts a walk.
const OVERFLOW: u8 = 1;
const WRITTEN: u8 = 1 << 1;
const MARKED: u8 = 1 << 2;
const KEPT: u8 = 1 << 3;
const IN_OLD: u8 = 1 << 4;
const IN_NEW: u8 = 1 << 5;
const NEW_OVERFLOW: u8 = 1 << 6;

/// The parent of each page of some trees, by page number. It takes five bytes a page.
#[derive(Clone, Default)]
pub(crate) struct PageMap {
    /// A root is its own parent. An overflow page's parent is the page that points to it. 0: the page is in no mapped tree.
    parents: Vec<u32>,
    flags: Vec<u8>,
}

impl PageMap {
    /// Builds a partial map that suffices for a walk with these written pages: interior pages, and the written leaves. `roots` must
    /// include those of indexes. Returns `None` if a written page is an overflow page of a leaf that was not read.
    pub(crate) fn build_partial(
        pager: &Pager<'_>,
        roots: impl Iterator<Item = u32>,
        written: &[u32],
    ) -> Result<Option<Self>> {
        let mut map = Self::default();
        let mut walk = Walk::new(&mut map, pager.count);
        let written = written.iter().filter(|page| pager.check(**page).is_ok());
        written.clone().for_each(|page| walk.set(*page, WRITTEN));
        for root in roots {
            let mut tree = Tree::new(pager, IN_NEW, None);
            tree.skips_leaves = true;
            walk.visit(&mut tree, root, root, 0)?;
        }
        walk.visit_free_pages(pager)?;
        let is_complete = written.clone().all(|page| walk.has(*page, IN_NEW));
        walk.commit();
        Ok(is_complete.then_some(map))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.parents.capacity() * size_of::<u32>() + self.flags.capacity()
    }

    pub(crate) fn root_of(&self, mut page: u32) -> Option<u32> {
        for _ in 0..=DEPTH_MAX {
            match *self.parents.get(page as usize)? {
                0 => break,
                parent if parent == page => return Some(page),
                parent => page = parent,
            }
        }
        None
    }
}

/// A non-empty range of consecutive cells in one page.
#[derive(Clone)]
pub(crate) struct CellRange {
    pub(crate) page: u32,
    pub(crate) cells: Range<u16>,
}

/// Ranges of cells, in B-tree order.
pub(crate) type CellRanges = VecDeque<CellRange>;

/// A traversal that compares the page map's state with a new one. The map changes only on [`Walk::commit`].
pub(crate) struct Walk<'m> {
    map: &'m mut PageMap,
    /// The pages whose flags must be cleared at the end.
    flagged: Vec<u32>,
    /// A sorted list of `(parent, page)` for each marked page.
    marked: Vec<(u32, u32)>,
    /// Each page that was visited in the new state, and its parent there.
    parents: Vec<(u32, u32)>,
}

/// The walk of one tree in one state.
struct Tree<'a> {
    pager: &'a Pager<'a>,
    /// [`IN_OLD`] or [`IN_NEW`].
    state: u8,
    /// The root of the old tree with which this new tree may share unchanged pages.
    old_root: Option<u32>,
    /// Whether unwritten leaves are mapped without being read. They are recognized by depth, which all leaves share.
    skips_leaves: bool,
    leaf_depth: Option<usize>,
    runs: CellRanges,
}

impl<'a> Tree<'a> {
    fn new(pager: &'a Pager<'a>, state: u8, old_root: Option<u32>) -> Self {
        Self {
            pager,
            state,
            old_root,
            skips_leaves: false,
            leaf_depth: None,
            runs: CellRanges::new(),
        }
    }
}

impl<'m> Walk<'m> {
    /// `page_count` is the page count of the larger of the two states.
    pub(crate) fn new(map: &'m mut PageMap, page_count: u32) -> Self {
        let length = map.parents.len().max(page_count as usize + 1);
        map.parents.resize(length, 0);
        map.flags.resize(length, 0);
        Self {
            map,
            flagged: Vec::new(),
            marked: Vec::new(),
            parents: Vec::new(),
        }
    }

    /// Marks the written pages and their ancestors. Returns the roots of the affected trees.
    pub(crate) fn mark(&mut self, written: &[u32]) -> Vec<u32> {
        let mut roots = Vec::new();
        for mut page in written.iter().copied() {
            let mut flags = WRITTEN | MARKED;
            while let Some(&parent @ 1..) = self.map.parents.get(page as usize) {
                let was_marked = self.has(page, MARKED);
                self.set(page, flags);
                if was_marked
                    || self.has(page, OVERFLOW) && is_injected(Fault::IgnoresOverflowPages)
                {
                    break;
                }
                if parent == page {
                    roots.push(page);
                    break;
                }
                if !self.has(page, OVERFLOW) {
                    self.marked.push((parent, page));
                    flags = MARKED;
                }
                page = parent;
            }
        }
        self.marked.sort_unstable();
        roots
    }

    /// Returns the cells of a new tree that it does not share with the old tree at `old_root`.
    pub(crate) fn visit_new_tree(
        &mut self,
        pager: &Pager<'_>,
        root: u32,
        old_root: Option<u32>,
    ) -> Result<CellRanges> {
        let mut tree = Tree::new(pager, IN_NEW, old_root);
        self.visit(&mut tree, root, root, 0)?;
        Ok(tree.runs)
    }

    /// Returns the cells of an old tree, except those in pages that a new tree shares.
    pub(crate) fn visit_old_tree(&mut self, pager: &Pager<'_>, root: u32) -> Result<CellRanges> {
        let mut tree = Tree::new(pager, IN_OLD, None);
        self.visit(&mut tree, root, root, 0)?;
        Ok(tree.runs)
    }

    /// Whether an old and a new cell certainly hold the same record. It reads no overflow page.
    #[inline]
    pub(crate) fn is_same(&self, one: &Cell<'_>, other: &Cell<'_>) -> bool {
        one == other && !self.has(one.overflow, MARKED)
    }

    pub(crate) fn commit(self) {
        for page in &self.flagged {
            if self.has(*page, IN_OLD) && !is_injected(Fault::RemembersFreedPages) {
                self.map.parents[*page as usize] = 0;
                self.map.flags[*page as usize] &= !OVERFLOW;
            }
        }
        for (page, parent) in &self.parents {
            let is_overflow = self.has(*page, NEW_OVERFLOW);
            self.map.parents[*page as usize] = *parent;
            self.map.flags[*page as usize] = if is_overflow { OVERFLOW } else { 0 };
        }
    }

    fn visit(&mut self, tree: &mut Tree<'_>, page: u32, parent: u32, depth: usize) -> Result<()> {
        if depth > DEPTH_MAX {
            return Err(corrupt(page, "its tree is too deep"));
        }
        self.enter(tree, page, parent)?;
        if !self.has(page, WRITTEN | OVERFLOW) {
            if tree.old_root.is_some() && self.map.root_of(page) == tree.old_root {
                self.set(page, KEPT);
            }
            if self.has(page, KEPT) {
                return self.visit_marked_children(tree, page, depth);
            }
            if tree.skips_leaves && tree.leaf_depth == Some(depth)
                || tree.state == IN_OLD && is_injected(Fault::SkipsUnwrittenPages)
            {
                return Ok(());
            }
        }
        let node = Node::read(tree.pager, page)?;
        if node.has_rows() {
            self.visit_overflow_pages(tree, &node)?;
        }
        if node.is_leaf {
            tree.leaf_depth = Some(depth);
            if node.cell_count > 0 {
                let cells = 0..node.cell_count;
                tree.runs.push_back(CellRange { page, cells });
            }
        }
        for (index, child) in (0..).zip(node.children()) {
            self.visit(tree, child, page, depth + 1)?;
            if node.has_rows() && index < node.cell_count && !is_injected(Fault::ReadsOnlyLeaves) {
                let cells = index..index + 1;
                tree.runs.push_back(CellRange { page, cells });
            }
        }
        Ok(())
    }

    fn visit_marked_children(
        &mut self,
        tree: &mut Tree<'_>,
        page: u32,
        depth: usize,
    ) -> Result<()> {
        if !self.has(page, MARKED) {
            return Ok(());
        }
        let first = self.marked.partition_point(|(parent, _)| *parent < page);
        let end = self.marked.partition_point(|(parent, _)| *parent <= page);
        if let [(_, child)] = self.marked[first..end] {
            return self.visit(tree, child, page, depth + 1);
        }
        // Several children are marked, so read the page to visit them in key order.
        for child in Node::read(tree.pager, page)?.children() {
            if self.has(child, MARKED) {
                self.visit(tree, child, page, depth + 1)?;
            }
        }
        Ok(())
    }

    fn visit_overflow_pages(&mut self, tree: &Tree<'_>, node: &Node) -> Result<()> {
        let mut local_bytes = 0;
        for index in 0..node.cell_count {
            let cell = node.cell(index)?;
            local_bytes += cell.local.len();
            let (mut page, mut parent) = (cell.overflow, node.page);
            for remaining in (0..cell.overflow_pages()).rev() {
                self.enter(tree, page, parent)?;
                if tree.state == IN_NEW {
                    // The rest of an unmarked overflow chain is unchanged, whichever cell points to it now.
                    let is_kept = self.has(page, OVERFLOW) && !self.has(page, MARKED);
                    self.set(page, NEW_OVERFLOW | if is_kept { KEPT } else { 0 });
                }
                if remaining == 0 || self.has(page, KEPT) {
                    break;
                }
                (page, parent) = (u32_at(&*tree.pager.get(page)?, 0), page);
            }
        }
        match local_bytes > PAGE_SIZE {
            true => Err(corrupt(node.page, "its cells overlap")),
            false => Ok(()),
        }
    }

    fn visit_free_pages(&mut self, pager: &Pager<'_>) -> Result<()> {
        let list = Tree::new(pager, IN_NEW, None);
        let enter = |page, _| self.enter(&list, page, 0);
        freelist::visit_free_pages(pager.count, |page| pager.get(page), enter)
    }

    fn enter(&mut self, tree: &Tree<'_>, page: u32, parent: u32) -> Result<()> {
        tree.pager.check(page)?;
        if self.has(page, tree.state) {
            return Err(corrupt(page, "it is used twice"));
        }
        self.set(page, tree.state);
        if tree.state == IN_NEW {
            self.parents.push((page, parent));
        }
        Ok(())
    }

    /// Whether the page has any of these flags.
    #[inline]
    fn has(&self, page: u32, flags: u8) -> bool {
        self.map
            .flags
            .get(page as usize)
            .is_some_and(|has| has & flags != 0)
    }

    fn set(&mut self, page: u32, flags: u8) {
        let has = &mut self.map.flags[page as usize];
        if *has & !OVERFLOW == 0 {
            self.flagged.push(page);
        }
        *has |= flags;
    }
}

impl Drop for Walk<'_> {
    fn drop(&mut self) {
        for page in &self.flagged {
            self.map.flags[*page as usize] &= OVERFLOW;
        }
    }
}
