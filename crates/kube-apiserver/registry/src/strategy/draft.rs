//! An object during one write: its JSON tree, and the typed form that the steps of its strategy share.

use std::any::Any;
use std::ops::Deref;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Error, Value};

use super::changes::{Changed, Snapshot};
use super::{Checked, Context, Erased};

/// Counts the conversions between JSON trees and typed objects in one write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConversionCounts {
    /// Decodings of the new object.
    pub decoded: u32,
    /// Decodings of the stored object.
    pub decoded_old: u32,
    /// Encodings of the new object.
    pub encoded: u32,
    /// Decodings of only the [`Changed`] fields, and encodings that skip the spec.
    pub partial: u32,
}

/// The typed objects that one step of a strategy leaves for the next.
#[derive(Default)]
pub struct Decoded {
    pub(super) new: Option<Box<dyn Any + Send + Sync>>,
    /// Where the tree may differ from `new`.
    pub(super) changed: Changed,
    pub(super) old: Option<Box<dyn Any + Send + Sync>>,
    /// The metadata of the new and the stored object, once they are validated.
    pub(super) metadata: Option<Box<[Option<ObjectMeta>; 2]>>,
    pub(super) conversions: ConversionCounts,
}

impl Decoded {
    /// Makes the next step decode the new object again, after an edit of its tree.
    pub(crate) fn forget_new(&mut self) {
        self.new = None;
    }
}

/// The object of one attempt to write. It dereferences to its JSON tree, which is what gets stored.
///
/// Every step of one draft must be given the same strategy, stored object and context. The steps fail if the tree does
/// not fit the kind's type.
pub struct Draft {
    tree: Value,
    decoded: Decoded,
    /// The tree before the first edit since the last step.
    unedited: Option<Snapshot>,
}

impl From<Value> for Draft {
    fn from(tree: Value) -> Self {
        Self { tree, decoded: Decoded::default(), unedited: None }
    }
}

impl Deref for Draft {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.tree
    }
}

impl Draft {
    /// Returns the tree for an edit. The next step decodes the `changed` parts again.
    ///
    /// It compares all other parts with a copy, so validation also sees an edit that was not declared.
    pub fn edit(&mut self, changed: Changed) -> &mut Value {
        self.decoded.changed = self.decoded.changed.max(changed);
        if self.decoded.new.is_some() && self.unedited.is_none() {
            self.unedited = Some(Snapshot::of(&self.tree, self.decoded.changed));
        }
        &mut self.tree
    }

    fn find_undeclared_edits(&mut self) {
        if let Some(unedited) = self.unedited.take() {
            self.decoded.changed = unedited.include_undeclared_changes(&self.tree, self.decoded.changed);
        }
    }

    /// Returns the tree and frees the typed objects.
    pub fn into_tree(self) -> Value {
        self.tree
    }

    /// Applies defaults, like [`Erased::fill_defaults`].
    pub fn defaulted(strategy: &dyn Erased, tree: Value) -> Result<Self, Error> {
        let mut draft = Self::from(tree);
        strategy.fill_defaults(&mut draft.tree, &mut draft.decoded).map(|()| draft)
    }

    /// Prepares a new object, like [`Erased::prepare_create`].
    pub fn prepare_create(&mut self, strategy: &dyn Erased, ctx: &Context) -> Result<(), Error> {
        self.find_undeclared_edits();
        strategy.prepare_create(&mut self.tree, ctx, &mut self.decoded)
    }

    /// Prepares an update, like [`Erased::prepare_update`].
    pub fn prepare_update(&mut self, strategy: &dyn Erased, old: &Value, ctx: &Context) -> Result<(), Error> {
        self.find_undeclared_edits();
        strategy.prepare_update(&mut self.tree, old, ctx, &mut self.decoded)
    }

    /// Validates the prepared object, like [`Erased::check`], and frees the typed objects.
    pub fn check(&mut self, strategy: &dyn Erased, old: Option<&Value>, ctx: &Context) -> Result<Checked, Error> {
        self.find_undeclared_edits();
        strategy.check(&self.tree, old, ctx, &mut self.decoded)
    }

    /// Takes the metadata of the new and the stored object, without `managedFields`, if [`Self::check`] decoded them.
    pub fn take_metadata(&mut self) -> [Option<ObjectMeta>; 2] {
        self.decoded.metadata.take().map(|both| *both).unwrap_or_default()
    }

    /// Returns the conversions made so far.
    pub fn conversions(&self) -> ConversionCounts {
        self.decoded.conversions
    }
}
